//go:build linux

package vm_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// trunk creates a cluster-scoped ipvlan network on a VLAN of the hosts' segment. It is removed when
// the test ends.
func (w world) trunk() string {
	w.t.Helper()
	w.ok(w.manager, "heddle", "network", "create", "trunk", "-d", "ipvlan", "--scope", "cluster", "-o", "parent=eth0.20",
		"--subnet", "10.20.0.0/24", "--subnet", "fd20::/64")
	w.t.Cleanup(func() {
		if err := cluster.Eventually(context.Background(), time.Minute, func(ctx context.Context) error {
			return w.manager.Run(ctx, "heddle", "network", "rm", "trunk")
		}); err != nil {
			w.t.Error(err)
		}
	})
	return "trunk"
}

// Workloads on different hosts share a VLAN and have unique addresses.
func TestClusterScopedVLAN(t *testing.T) {
	w := common(t)
	trunk := w.trunk()
	all := []cluster.Endpoint{
		w.attachTo(trunk, w.one, "va"), w.attachTo(trunk, w.two, "vb"),
		w.attachTo(trunk, w.one, "vc"), w.attachTo(trunk, w.two, "vd"),
	}
	seen := map[string]string{}
	for _, e := range all {
		for _, a := range addrs(e) {
			if other := seen[a.String()]; other != "" || !a.IsValid() {
				t.Errorf("%s has address %s, which is invalid or also belongs to %q", e.Name, a, other)
			}
			seen[a.String()] = e.Name
		}
	}
	w.ok(w.one, "sh", "-ec", "ip link add link eth0 name office up type vlan id 21\nheddle network create late -d macvlan -o parent=eth0.21 --subnet 10.21.0.0/24")
	if err := w.one.Run(t.Context(), "heddle", "attach", "ve", "--network", "late"); err == nil || !strings.Contains(err.Error(), "VLAN 21 on eth0 already exists as interface office") {
		t.Errorf("attach to a VLAN whose interface has another name returned %v", err)
	}
	w.ok(w.one, "sh", "-ec", "heddle network rm late\nip link del office")
	w.reaches(w.one, "va", all[1])
	w.reaches(w.two, "vd", all[2])
}
