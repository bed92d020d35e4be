package plan

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

// encryptedView returns view with an encrypted network. All three nodes have WireGuard.
func encryptedView() View {
	v := view()
	n := v.Networks[blue]
	n.Encrypted = true
	v.Networks[blue] = n
	for id, r := range v.Nodes {
		r.Cluster = "c1"
		r.WireGuard = &overlay.WireGuard{Kind: "kernel"}
		for i := range r.WireGuard.Tunnels {
			r.WireGuard.Tunnels[i] = overlay.Tunnel{Key: overlay.WireGuardKey{id[0], byte(i)}, Port: 5379 + 2*uint16(i)}
		}
		v.Nodes[id] = r
	}
	v.Tunnels = Tunnels{Keys: [2]datapath.PrivateKey{{1}, {2}}, Published: *v.Nodes[nodeA].WireGuard}
	return v
}

func TestBuildEncryptedGolden(t *testing.T) { checkGolden(t, "encrypted.txt", encryptedView()) }

func TestEncrypted(t *testing.T) {
	c := Build(encryptedView())
	for _, l := range c.Links {
		if l.Kind == datapath.VXLAN && (l.VXLAN.Underlay != TunnelsNS() || l.VXLAN.Port == 4789) {
			t.Errorf("the VXLAN device is on the host's underlay: %+v", l.VXLAN)
		}
	}
	if len(tables[datapath.Allowlist](c)) != 2 || len(tables[datapath.Allowlist](c)[0].Allowed) != 0 || len(tables[datapath.Allowlist](c)[1].Allowed) != 2 {
		t.Errorf("filters = %+v, want an empty one for the host and one with two VTEPs for the tunnels", tables[datapath.Allowlist](c))
	}
	for _, tt := range []struct {
		name   string
		change func(*View)
		check  func(datapath.Config) bool
	}{
		{"a node without WireGuard is not a peer and gets no traffic", func(v *View) {
			r := v.Nodes[nodeB]
			r.WireGuard = nil
			v.Nodes[nodeB] = r
		}, func(c datapath.Config) bool {
			return len(c.WGPeers) == 2 && !slices.ContainsFunc(c.FDB, func(f datapath.FDBEntry) bool { return f.VTEP.IsValid() })
		}},
		{"a node in no encrypted network is not a peer", func(v *View) {
			v.with(blue, func(n *Network) { n.Participants = []overlay.NodeID{nodeA, nodeB} })
		}, func(c datapath.Config) bool {
			return len(c.WGPeers) == 2 && len(c.Routes) == len(Build(encryptedView()).Routes)-1
		}},
		{"full-size frames fit into the tunnel on a small underlay", func(v *View) {
			r := v.Nodes[nodeA]
			r.MTU = 1300
			v.Nodes[nodeA] = r
		}, func(c datapath.Config) bool {
			return !slices.ContainsFunc(c.Links, func(l datapath.Link) bool {
				return l.Kind == datapath.WireGuard && l.MTU != 1350 || l.Kind == datapath.VXLAN && l.MTU != 1280
			})
		}},
		{"a leaving device keeps its traffic until the other has a session", func(v *View) {
			v.Nodes[nodeB].WireGuard.Tunnels[0].Leaving = true
			v.Tunnels.Seen = map[overlay.NodeID]tunnel.Session{nodeB: {Routed: true, Keys: sessionKeys(v, 0)}}
		}, func(c datapath.Config) bool {
			return routedVia(c, nodeB) == "heddle-wg0" && keepaliveOn(c, nodeB) == "heddle-wg1"
		}},
		{"only one node initiates that session", func(v *View) {
			v.Self, v.Tunnels.Published = nodeB, *v.Nodes[nodeB].WireGuard
			v.Nodes[nodeA].WireGuard.Tunnels[0].Leaving = true
			v.Tunnels.Seen = map[overlay.NodeID]tunnel.Session{nodeA: {Routed: true}}
		}, func(c datapath.Config) bool {
			return routedVia(c, nodeA) == "heddle-wg0" && keepaliveOn(c, nodeA) == ""
		}},
		{"traffic then uses the other device", func(v *View) {
			v.Nodes[nodeB].WireGuard.Tunnels[0].Leaving = true
			v.Tunnels.Seen = map[overlay.NodeID]tunnel.Session{nodeB: {Routed: true, Keys: sessionKeys(v, 0, 1)}}
		}, func(c datapath.Config) bool {
			return routedVia(c, nodeB) == "heddle-wg1" && keepaliveOn(c, nodeB) == ""
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			v := encryptedView()
			tt.change(&v)
			if c := Build(v); !tt.check(c) {
				t.Errorf("got\n%s", formatConfig(c))
			}
		})
	}
}

// sessionKeys returns sessions with node B that use the current keys.
func sessionKeys(v *View, devices ...int) (m [2]tunnel.Pair) {
	for _, i := range devices {
		m[i] = tunnel.PairOf(v.Tunnels.Published, *v.Nodes[nodeB].WireGuard, i)
	}
	return m
}

// routedVia returns the device that carries the traffic to a node.
func routedVia(c datapath.Config, id overlay.NodeID) string {
	for _, r := range c.Routes {
		if r.Prefix == netip.PrefixFrom(overlay.InnerAddr("c1", id), 128) {
			return r.Link
		}
	}
	return ""
}

// keepaliveOn returns the device that sends keepalives to a node.
func keepaliveOn(c datapath.Config, id overlay.NodeID) string {
	for _, p := range c.WGPeers {
		if p.Keepalive && p.Address == overlay.InnerAddr("c1", id) {
			return p.Link
		}
	}
	return ""
}
