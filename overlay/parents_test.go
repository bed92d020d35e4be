package overlay

import (
	"strings"
	"testing"
)

func TestParentsOn(t *testing.T) {
	p := Parents{"n1": "eth7", OtherNodes: "en*.10"}
	links := []string{"lo", "enp3s0", "ens1", "eth0"}
	for _, tt := range []struct {
		node    NodeID
		links   []string
		current string
		want    string
	}{
		{"n1", links, "", "eth7"},
		{"n2", links, "", "enp3s0.10"},
		{"n2", links, "ens1.10", "ens1.10"},     // the current parent is kept
		{"n2", links, "ens9.10", "enp3s0.10"},   // the current parent is gone
		{"n2", links, "eth0", "enp3s0.10"},      // the current parent does not match
		{"n2", []string{"lo", "eth0"}, "", ""},  // no match
		{"n2", []string{"ens1"}, "", "ens1.10"}, // a single match
	} {
		if got := p.On(tt.node, tt.links, tt.current); got != tt.want {
			t.Errorf("On(%s, %v, %q) = %q, want %q", tt.node, tt.links, tt.current, got, tt.want)
		}
	}
	if got := (Parents{"n1": "eth0"}).On("n2", links, ""); got != "" {
		t.Errorf("a node without an entry has parent %q", got)
	}
}

func TestSharedNetworks(t *testing.T) {
	for _, tt := range []struct {
		driver  string
		shared  bool
		parents Parents
		wantErr string
	}{
		{DriverBridge, true, nil, ""},
		{DriverMacvlan, true, Parents{OtherNodes: "en*"}, ""},
		{DriverMacvlan, true, Parents{"n1": "eth0.10"}, ""},
		{DriverMacvlan, true, nil, "--parent"},
		{DriverMacvlan, true, Parents{OtherNodes: "en["}, "invalid parent"},
		{DriverMacvlan, true, Parents{"n1": "en*"}, "pattern"},
		{DriverMacvlan, false, Parents{"n1": "eth0"}, "--scope cluster"},
		{DriverBridge, true, Parents{"n1": "eth0"}, "remove --parent"},
		{DriverNone, true, nil, "remove --scope"},
	} {
		s := NetworkSpec{Name: "lan", Driver: tt.driver, Shared: tt.shared, Parents: tt.parents, IPv4: tt.driver != DriverNone}
		err := s.Validate()
		if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s %v %v: %v, want %q", tt.driver, tt.shared, tt.parents, err, tt.wantErr)
		}
		if want := map[bool]string{true: ScopeCluster, false: ScopeNode}[tt.shared]; s.Scope() != want {
			t.Errorf("driver %s, shared %v: unexpected scope %s", tt.driver, tt.shared, s.Scope())
		}
	}
}

func TestSharedLink(t *testing.T) {
	for _, tt := range []struct {
		a, b Parents
		want string
	}{
		{Parents{OtherNodes: "en*"}, Parents{OtherNodes: "en*"}, "en*"},
		{Parents{OtherNodes: "en*"}, Parents{OtherNodes: "eth0"}, ""},
		{Parents{"n1": "eth0", OtherNodes: "en*"}, Parents{OtherNodes: "eth0"}, "eth0"},
		{Parents{OtherNodes: "eth0"}, Parents{"n1": "eth0"}, "eth0"},
		{Parents{"n2": "eth0"}, Parents{"n1": "eth0"}, ""},
	} {
		a, b := NetworkSpec{Driver: DriverMacvlan, Parents: tt.a}, NetworkSpec{Driver: DriverMacvlan, Parents: tt.b}
		if got := a.SharedLink(b); got != tt.want {
			t.Errorf("SharedLink(%v, %v) = %q, want %q", tt.a, tt.b, got, tt.want)
		}
	}
}
