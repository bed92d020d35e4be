package datapath

import (
	"reflect"
	"testing"
)

func TestPortsCloseBeforeThePolicyChanges(t *testing.T) {
	network := Namespace{Name: "net"}.NS()
	strict, wide := NewPolicy(PolicySpec{NS: network}), NewPolicy(PolicySpec{NS: network, Rules: []PolicyRule{{}}})
	ports := func(service string, port uint16) PublishedPorts {
		return PublishedPorts{Services: PortForwards{Ports: []PortForward{{Proto: "tcp", Port: port, Allow: AllowFrom{Service: service}}}}}
	}
	old, next := ports("a", 80), ports("a", 81)
	interim := InterimPorts{Next: next.Services.Ports}
	restrict, lift := SetTable{interim}, DelTable{KeyOf(interim)}
	guarded := []Op{restrict, SetTable{wide}, SetTable{next}, lift}

	for name, tc := range map[string]struct {
		ports, policy Table // as installed; nil if an earlier daemon wrote other rules
		wasKilled     bool
		want          []Op
	}{
		"both change":             {old, strict, false, guarded},
		"both are unknown":        {nil, nil, false, guarded},
		"the policy is unknown":   {old, nil, false, guarded},
		"killed before the ports": {nil, wide, true, []Op{restrict, SetTable{next}, lift}},
		"killed after the ports":  {next, wide, true, []Op{lift}},
		"a port is handed over":   {ports("b", 81), wide, false, []Op{restrict, SetTable{next}, lift}},
		"only the ports change":   {old, wide, false, []Op{SetTable{next}}},
		"only the policy changes": {next, strict, false, []Op{SetTable{wide}}},
	} {
		have := &State{Tables: map[TableKey]Table{KeyOf(old): tc.ports, KeyOf(strict): tc.policy}}
		if tc.wasKilled {
			have.Tables[KeyOf(interim)] = nil
		}
		if got := Diff(have, &Config{Tables: []Table{wide, next}}); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: got %v, want %v", name, got, tc.want)
		}
	}

	have := &State{Tables: map[TableKey]Table{KeyOf(old): old, KeyOf(strict): strict}}
	if got := Diff(have, &Config{Tables: []Table{next}}); !reflect.DeepEqual(got, []Op{SetTable{next}, DelTable{KeyOf(strict)}}) {
		t.Errorf("got %v, want the policy to be removed last", got)
	}
}
