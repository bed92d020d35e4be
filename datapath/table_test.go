package datapath

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"testing"
)

// The tables that compare themselves by hand notice a change to any field.
func TestLargeTablesCompareEveryField(t *testing.T) {
	checkFields(t, func(f Allowlist) Table { return f })
	checkFields(t, func(p PublishedPorts) Table { return p })
	checkFields(t, func(s PolicySpec) Table { return NewPolicy(s) })
}

func checkFields[S any](t *testing.T, toTable func(S) Table) {
	sample := func(changed int) (table Table, path string, leaves int) {
		var spec S
		fillLeaves(reflect.ValueOf(&spec).Elem(), "", func(at string) bool {
			if leaves++; leaves == changed {
				path = at
			}
			return leaves == changed
		})
		return toTable(spec), path, leaves
	}

	original, _, leaves := sample(0)
	if same, _, _ := sample(0); !sameTable(original, same) {
		t.Errorf("%T differs from its copy", original)
	}
	for i := 1; i <= leaves; i++ {
		if other, path, _ := sample(i); sameTable(original, other) {
			t.Errorf("%T: a change to %s goes unnoticed", original, path)
		}
	}
}

// fillLeaves gives each slice one element, and sets the leaves for which set returns true.
func fillLeaves(v reflect.Value, path string, set func(path string) bool) {
	addr := netip.MustParseAddr("192.0.2.1")
	for _, leaf := range []any{addr, netip.PrefixFrom(addr, 32), netip.AddrPortFrom(addr, 1), MAC{2}, ListOf(netip.PrefixFrom(addr, 32))} {
		if v.Type() == reflect.TypeOf(leaf) {
			if set(path) {
				v.Set(reflect.ValueOf(leaf))
			}
			return
		}
	}

	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[NS](): // part of the key
	case kind == reflect.Struct:
		for i := range v.NumField() {
			fillLeaves(v.Field(i), path+"."+v.Type().Field(i).Name, set)
		}
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillLeaves(v.Index(0), path, set)
	case !set(path):
	case kind == reflect.Bool:
		v.SetBool(true)
	case kind == reflect.String:
		v.SetString("x")
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
}

func TestTablesAreWrittenInStages(t *testing.T) {
	network := Namespace{Name: "net", Owner: "n"}
	ns := network.NS()
	ports := PortForwards{Ports: []PortForward{{Proto: "tcp", Port: 80}}}
	config := func(shaped ...string) *Config {
		c := &Config{
			Namespaces:   []Namespace{network},
			Links:        []Link{{NS: ns, Name: "e1", Kind: Veth}},
			SourceGuards: []SourceGuard{{NS: ns, Link: "e1", Shaper: fmt.Sprint(shaped)}},
			Tables:       []Table{PublishedPorts{NS: ns, Workloads: ports}, Multicast{NS: ns}, Allowlist{}},
		}
		if len(shaped) > 0 {
			c.PutTable(GuardProof{NS: ns, ShapedPorts: ListOf(shaped...)})
		}
		return c
	}

	const guard, proof = "datapath.SetSourceGuard", "set source guard check of net"
	state := NewState()
	for _, step := range []struct {
		want *Config
		ops  []string
	}{
		{config("e1"), []string{
			"set VTEP allowlist of host", "datapath.SetNamespace", "set multicast filter of net", "datapath.AddLink",
			guard, proof, "datapath.UpLink", "set published ports of net",
		}},
		{config("e1", "e2"), []string{guard, proof}},
		{config("e2"), []string{proof, guard}},
		{config(), []string{"delete source guard check of net", guard}},
		{&Config{Namespaces: []Namespace{network}}, []string{
			"delete published ports of net", "datapath.DelLink", "datapath.DelSourceGuard",
			"delete multicast filter of net", "delete VTEP allowlist of host",
		}},
	} {
		var got []string
		for _, op := range Diff(state, step.want) {
			state.Apply(op)
			switch op.(type) {
			case SetTable, DelTable:
				got = append(got, op.String())
			default:
				got = append(got, fmt.Sprintf("%T", op))
			}
		}
		if !slices.Equal(got, step.ops) {
			t.Errorf("got %q\nwant %q", got, step.ops)
		}
	}
}
