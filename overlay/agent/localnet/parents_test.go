package localnet

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestNetworksShareAParent(t *testing.T) {
	n := open(t, &memStore{})
	specOn := func(driver, parent, mode, part string) overlay.NetworkSpec {
		s := spec(strings.ReplaceAll(driver+parent+mode+part, "/", "-"))
		s.Driver, s.IPv6, s.Options = driver, false, map[string]string{"parent": parent, "mode": mode}
		if mode == "" {
			delete(s.Options, "mode")
		}
		s.Subnets = []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.5.0.0/24"), Range: netip.MustParsePrefix(part)}}
		return s
	}
	for _, tt := range []struct {
		spec    overlay.NetworkSpec
		wantErr string
	}{
		{specOn("macvlan", "eth0", "", "10.5.0.0/26"), ""},
		{specOn("macvlan", "eth0", "private", "10.5.0.64/26"), ""},
		{specOn("macvlan", "eth0", "bridge", "10.5.0.32/27"), "--ip-range"},
		{specOn("macvlan", "eth0.10", "", "10.5.0.0/26"), ""},
		{specOn("ipvlan", "eth0", "", "10.5.0.128/26"), "use driver macvlan"},
		{specOn("ipvlan", "eth1", "l3", "10.5.0.0/26"), ""},
		{specOn("ipvlan", "eth1", "l2", "10.5.0.64/26"), "mode=l3 and flag=bridge"},
	} {
		_, err := n.Create(tt.spec)
		if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: %v, want %q", tt.spec.Name, err, tt.wantErr)
		}
	}
	more := overlay.NetworkUpdate{Subnets: []overlay.Subnet{{Prefix: netip.MustParsePrefix("10.5.1.0/24")}}}
	first, second := specOn("macvlan", "eth0", "", "10.5.0.0/26").Name, specOn("macvlan", "eth0", "private", "10.5.0.64/26").Name
	if _, err := n.Update(first, more); err != nil {
		t.Error(err)
	}
	if _, err := n.Update(second, more); err == nil || !strings.Contains(err.Error(), "--ip-range") {
		t.Errorf("adding a subnet that overlaps on the same parent: got %v", err)
	}

	if row, err := n.Update(first, overlay.NetworkUpdate{Parents: overlay.Parents{overlay.OtherNodes: "eth2"}}); err != nil || row.Options["parent"] != "eth2" {
		t.Errorf("changing the parent to eth2: got %v, %v", row.Options, err)
	}
	if _, err := n.Update(first, overlay.NetworkUpdate{Parents: overlay.Parents{"n1": "eth2"}}); err == nil || !strings.Contains(err.Error(), "--parent eth0") {
		t.Errorf("setting another node's parent: got %v", err)
	}
	if _, err := n.Update(first, overlay.NetworkUpdate{Parents: overlay.Parents{overlay.OtherNodes: "eth1"}}); err == nil || !strings.Contains(err.Error(), "use driver ipvlan") {
		t.Errorf("sharing a parent with an ipvlan network: got %v", err)
	}
}
