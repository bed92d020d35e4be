package state

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// The first history digest covers the errors of earlier commands, so every build must word them
// identically. The expected digests were computed by commit 70a99a4. Never update them: restore the
// message instead.
func TestFirstDigestIsStable(t *testing.T) {
	for _, tt := range []struct {
		level   int
		failing func(*harness) []Command
		want    string
	}{
		{5, failingAtLevel5, "dcd42647bcc30851d935b4cdbeb304fb"},
		{6, failingAtLevel6, "0923bc3d36d619e6773f1894b9ca1158"},
	} {
		t.Run(fmt.Sprint("level ", tt.level), func(t *testing.T) {
			w := newHarness(t)
			first := initCmd()
			first.Level = tt.level
			// The IPv6 prefix length is invalid, which is noticed only when an IPv6 pool is added.
			first.Params.Pools, first.Params.PoolBits6 = first.Params.Pools[:1], 12
			w.do(first, CreateToken{token("wt", overlay.Worker)}, join("w1", "wt"), network4("blue", "10.1.0.0/16"))
			for i, c := range tt.failing(w) {
				_, err := w.tryReq(fmt.Sprint("request ", i), c)
				if err == nil {
					t.Fatalf("command %d (%s) succeeded", i, kindOf(c).name)
				}
				t.Logf("%s: %v", kindOf(c).name, err)
			}
			w.do(SetLevel{9})
			if _, got := w.s.DigestAt(w.index); got != tt.want {
				t.Errorf("first digest = %s, want %s; was one of the errors above reworded?", got, tt.want)
			}
		})
	}
}

// failingAtLevel5 prepares w and returns commands that fail with errors from other packages.
func failingAtLevel5(w *harness) []Command {
	probed := published("web", 8000)
	probed.Spec.Health = overlay.Health{Kind: overlay.HealthTCP}
	w.do(probed)

	joinAs := func(name string) Command {
		c := join("w2", "wt")
		c.Node.Name = name
		return c
	}
	addPool := func(p string) Command {
		return UpdateParams{AddPools: []netip.Prefix{netip.MustParsePrefix(p)}}
	}
	update := func(u overlay.ServiceUpdate) Command { return UpdateService{ID: probed.ID, Update: u} }
	sign := func(key string, body any) overlay.Signed {
		s, err := overlay.Sign(overlay.DomainRelease, key32(key), body)
		if err != nil {
			w.Fatal(err)
		}
		return s
	}
	release := func(key string, edit func(*overlay.Release)) ReleaseAddresses {
		r := overlay.Release{V: 1, Place: initCmd().Place, Network: netID("blue"), Node: nid("w1")}
		edit(&r)
		return ReleaseAddresses{Release: sign(key, r), Now: now}
	}
	oversized := release("w1", func(*overlay.Release) {})
	oversized.Release.Body = append(oversized.Release.Body, strings.Repeat(" ", overlay.MaxStatement)...)

	noGateway := network4("full", "10.2.0.0/30")
	noGateway.Spec.Subnets[0].Aux = map[string]netip.Addr{
		"a": netip.MustParseAddr("10.2.0.1"), "b": netip.MustParseAddr("10.2.0.2"),
	}
	labels := map[string]string{}
	for i := range overlay.MaxLabels + 1 {
		labels[fmt.Sprint("key", i)] = "value"
	}
	var ports []overlay.ServicePort
	for i := range uint16(64) {
		ports = append(ports, overlay.ServicePort{Proto: "tcp", Port: 100 + i, Target: 8080})
	}
	var public []uint16
	var scattered []netip.Addr
	for i := range 256 {
		public = append(public, uint16(9000+i))
		scattered = append(scattered, netip.AddrFrom4([4]byte{10, 1, byte(i), 10}), netip.AddrFrom4([4]byte{10, 1, byte(i), 20}))
	}

	return []Command{
		joinAs(""),
		joinAs("-w2"),
		joinAs(strings.Repeat("w", 64)),
		addPool("224.0.0.0/8"),
		addPool("fd00::/8"),
		noGateway,
		UpdateNetwork{ID: netID("blue"), Labels: labels},
		UpdateNetwork{ID: netID("blue"), Subnets: network4("", "10.1.2.0/24").Spec.Subnets},
		update(overlay.ServiceUpdate{DropPorts: []overlay.ProtoPort{{Proto: "tcp", Port: 81}}}),
		update(overlay.ServiceUpdate{DropPorts: []overlay.ProtoPort{{Proto: "tcp", Port: 80}}}),
		update(overlay.ServiceUpdate{DropPublish: []overlay.ProtoPort{{Proto: "tcp", Port: 81}}}),
		update(overlay.ServiceUpdate{Ports: probed.Spec.Ports}),
		update(overlay.ServiceUpdate{Ports: ports}),
		update(overlay.ServiceUpdate{Publish: probed.Spec.Publish}),
		update(overlay.ServiceUpdate{Publish: published("", public...).Spec.Publish}),
		GrantLease{Network: netID("blue"), Node: nid("w1"), Addrs: scattered},
		release("w1", func(r *overlay.Release) { r.V = 99 }),
		release("w1", func(r *overlay.Release) { r.Epoch++ }),
		release("w1", func(r *overlay.Release) { r.Grants = []overlay.GrantedRange{{First: scattered[1], Last: scattered[0]}} }),
		release("m1", func(*overlay.Release) {}),
		oversized,
		// The JSON decoder's error names Go types.
		ReleaseAddresses{Release: sign("w1", map[string]any{"v": 1, "grants": 1}), Now: now},
	}
}

// failingAtLevel6 is like failingAtLevel5 for the fields that level 6 added.
func failingAtLevel6(*harness) []Command {
	allow := func(subnet, addr string, sources ...netip.Prefix) Command {
		c := network4("green", subnet)
		c.Spec.Allow = overlay.Allowance{Addresses: []netip.Addr{netip.MustParseAddr(addr)}, Sources: sources}
		return c
	}
	return []Command{
		allow("10.2.0.0/24", "10.3.0.5"),
		allow("10.2.0.0/24", "10.2.0.1"),
		allow("169.0.0.0/8", "169.254.0.5"),
		allow("10.2.0.0/24", "10.2.0.5", netip.MustParsePrefix("192.0.2.1/24")),
		allow("10.2.0.0/24", "10.2.0.5", make([]netip.Prefix, overlay.MaxAllowed+1)...),
		UpdateParams{Publishable: overlay.PortList{{First: 90, Last: 80}}},
	}
}
