package plan

import (
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// bridgeView returns view's network as a bridge network on a node that is in no cluster.
func bridgeView() View {
	v := view()
	n := v.Networks[blue]
	n.Driver, n.VNI, n.Participants, n.Remote = overlay.DriverBridge, 0, nil, nil
	v.Networks[blue] = n
	v.Nodes = nil
	return v
}

func TestBridgeGolden(t *testing.T) { checkGolden(t, "bridge.txt", bridgeView()) }

func TestBuildBridge(t *testing.T) {
	cases := []struct {
		name   string
		change func(*View, *Network)
		check  func(datapath.Config) bool
	}{
		{
			"no VXLAN device and no filter", func(*View, *Network) {}, func(c datapath.Config) bool {
				return len(tables[datapath.Allowlist](c)) == 0 && !slices.ContainsFunc(c.Links, func(l datapath.Link) bool { return l.Kind == datapath.VXLAN })
			},
		},
		{
			"nothing without local endpoints", func(v *View, _ *Network) { v.Local = nil },
			func(c datapath.Config) bool { return len(c.Links)+len(c.Namespaces) == 0 },
		},
		{
			"no egress from an internal network", func(_ *View, n *Network) { n.Internal = true }, func(c datapath.Config) bool {
				return len(c.Routes) == 0 && c.Egress == (datapath.Egress{}) && !c.Namespaces[1].Forwards &&
					tables[datapath.Gateway](c)[0].Uplink == ""
			},
		},
		{
			"the mtu option", func(_ *View, n *Network) { n.Options = map[string]string{"mtu": "1400"} },
			func(c datapath.Config) bool {
				return !slices.ContainsFunc(c.Links, func(l datapath.Link) bool { return l.MTU != 1400 })
			},
		},
		{
			"isolated ports with icc=false", func(_ *View, n *Network) { n.Options = map[string]string{"icc": "false"} },
			func(c datapath.Config) bool {
				return !slices.ContainsFunc(c.Links, func(l datapath.Link) bool { return l.Port.Isolated != (l.Master != "") })
			},
		},
		{
			"the none driver creates only a namespace", func(v *View, n *Network) {
				n.Driver, n.Subnets, v.Local[0].IPs, v.Local[0].IfName = overlay.DriverNone, nil, nil, ""
			},
			func(c datapath.Config) bool {
				return formatConfig(c) == "namespace web owner=workload/web\n"
			},
		},
		{
			"the host driver creates nothing", func(v *View, n *Network) {
				n.Driver, n.Subnets = overlay.DriverHost, nil
				v.Local[0] = Endpoint{ID: web, Network: blue, Host: true}
			},
			func(c datapath.Config) bool { return formatConfig(c) == "\n" },
		},
		{
			"each uplink has its own addresses", func(v *View, n *Network) { // the IDs have the same prefix
				o := *n
				o.ID, o.Name = blue[:31]+"1", "green"
				v.Networks[o.ID] = o
				e := v.Local[0]
				e.ID, e.Network, e.IfName = db, o.ID, "eth1"
				v.Local = append(v.Local, e)
			},
			func(c datapath.Config) bool {
				seen := map[string]bool{}
				for _, a := range c.Addresses {
					if a.NS.Path == "" && seen[a.Prefix.String()] {
						return false
					}
					seen[a.Prefix.String()] = true
				}
				return true
			},
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			v := bridgeView()
			n := v.Networks[blue]
			c.change(&v, &n)
			v.Networks[blue] = n
			if got := Build(v); !c.check(got) {
				t.Errorf("wanted:\n%s", formatConfig(got))
			}
		})
	}
}
