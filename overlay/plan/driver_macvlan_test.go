package plan

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// macvlanView returns view's network as a macvlan network on node A.
func macvlanView(options map[string]string) View {
	v := bridgeView()
	n := v.Networks[blue]
	n.Driver, n.Options = overlay.DriverMacvlan, options
	v.Networks[blue] = n
	return v
}

func TestMacvlanGolden(t *testing.T) {
	v := macvlanView(map[string]string{"parent": "eth0.10"})
	me := v.Local[0]
	me.ID, me.Host, me.NetnsName, me.Namespace, me.IfName = db, true, "", datapath.NS{}, "heddle0"
	me.MAC[5], me.IPs = 3, slices.Clone(me.IPs)
	for i := range me.IPs {
		me.IPs[i] = me.IPs[i].Next()
	}
	v.Local = append(v.Local, me)
	checkGolden(t, "macvlan.txt", v)
}

// An interface that a runtime will move into the workload is created in the host's namespace,
// unconfigured.
func TestMacvlanHandedOver(t *testing.T) {
	v := macvlanView(map[string]string{"parent": "eth0"})
	v.Local[0].HandoverName = "heddle-1"
	c := Build(v)
	if l := c.Links[0]; len(c.Links) != 1 || l.NS != (datapath.NS{}) || l.Name != "heddle-1" || l.HandoverAddrs.String() != "10.20.0.2,fd00:20::2" {
		t.Errorf("links = %+v, want only heddle-1 in the host's namespace, marked for handover", c.Links)
	}
	if len(c.Addresses)+len(c.Routes)+len(c.SourceGuards) > 0 {
		t.Errorf("got addresses %v, routes %v and source guards %v; want none", c.Addresses, c.Routes, c.SourceGuards)
	}
}

func TestMacvlanWithoutAParentGolden(t *testing.T) {
	v := macvlanView(nil)
	n := v.Networks[blue]
	n.Internal = true
	v.Networks[blue] = n
	checkGolden(t, "macvlan-internal.txt", v)
}
