package kernel

import (
	"os"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

func TestWorkloadKeepsItsSysctls(t *testing.T) {
	const all, byDefault, eth0 = "net/ipv6/conf/all/", "net/ipv6/conf/default/", "net/ipv6/conf/eth0/"
	for name, tc := range map[string]struct {
		created       bool // by heddle
		before, after []sysctl.Setting
		inherited     []sysctl.Setting
		ipv6          bool
	}{
		"all before attach":     {before: []sysctl.Setting{all + "disable_ipv6=1"}},
		"default before attach": {before: []sysctl.Setting{byDefault + "disable_ipv6=1"}},
		"all after attach":      {after: []sysctl.Setting{all + "disable_ipv6=1"}},
		"interface":             {after: []sysctl.Setting{eth0 + "disable_ipv6=1"}},
		"created by heddle":     {created: true, after: []sysctl.Setting{all + "disable_ipv6=1"}},
		"inherited": {
			before:    []sysctl.Setting{byDefault + "accept_ra=2", "net/ipv4/conf/default/promote_secondaries=0"},
			inherited: []sysctl.Setting{eth0 + "accept_ra=2", "net/ipv4/conf/eth0/promote_secondaries=0"},
			ipv6:      true,
		},
		"router": {created: true, ipv6: true, after: []sysctl.Setting{
			"net/ipv4/ip_forward=1", all + "forwarding=1", "net/ipv4/conf/all/send_redirects=1",
			"net/ipv4/conf/all/promote_secondaries=0", byDefault + "accept_ra=2", eth0 + "accept_ra=1",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			e, path := datapathtest.Endpoint{N: 1, NetnsName: "made"}, n.dir.Path("made")
			if !tc.created {
				e = datapathtest.Endpoint{N: 1, NS: n.Workload(t, "w1")}
				path = e.NS.Path
			}
			set := func(list ...sysctl.Setting) {
				for _, s := range list {
					file, value := s.Cut()
					mustInNetns(t, path, func() error { return os.WriteFile(file, []byte(value), 0) })
				}
			}
			n.o.Endpoints = []datapathtest.Endpoint{e}
			c := n.o.WithEgress()
			for i, ns := range c.Namespaces {
				if ns.Name == e.NetnsName {
					c.Namespaces[i].Owner = datapath.WorkloadOwnerPrefix + "made"
				}
			}
			reconcile := func() {
				t.Helper()
				n.loop.Resync()
				must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", e.Owner()))
				if left, err := n.loop.Plan(t.Context()); err != nil || len(left) > 0 {
					t.Fatalf("differences remain: %+v, %v", left, err)
				}
			}
			hasIPv6 := func() bool {
				return strings.Contains(ip(t, path, "-6", "addr"), "fd00:64::1/64") &&
					strings.Contains(ip(t, path, "-6", "route"), "default")
			}
			set(tc.before...)
			reconcile()
			set(tc.after...)
			ip(t, path, "link", "set", "eth0", "mtu", "1400") // makes heddle repair the link
			if tc.created {
				ip(t, path, "link", "set", "lo", "down") // and the namespace
			}
			reconcile()
			mustInNetns(t, path, func() error {
				for _, list := range [][]sysctl.Setting{tc.before, tc.after, tc.inherited} {
					for _, s := range list {
						if !s.IsSet() {
							t.Errorf("%s was overridden", s)
						}
					}
				}
				return nil
			})
			if hasIPv6() != tc.ipv6 {
				t.Errorf("has IPv6: %v, want %v", !tc.ipv6, tc.ipv6)
			}
			set(all + "disable_ipv6=0")
			if reconcile(); !hasIPv6() {
				t.Error("IPv6 was not restored after the workload enabled it")
			}
		})
	}
}
