//go:build linux

package vm_test

import (
	"context"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
)

// createVLANNetwork creates a cluster-scoped ipvlan network on a VLAN of the hosts' segment. It is
// removed when the test ends.
func (env testEnv) createVLANNetwork() string {
	env.t.Helper()
	env.run(env.manager, "heddle", "network", "create", "trunk", "-d", "ipvlan", "--scope", "cluster", "-o", "parent=eth0.20",
		"--subnet", "10.20.0.0/24", "--subnet", "fd20::/64")
	env.t.Cleanup(func() {
		if err := cluster.Eventually(context.Background(), waitTimeout, func(ctx context.Context) error {
			return env.manager.Run(ctx, "heddle", "network", "rm", "trunk")
		}); err != nil {
			env.t.Error(err)
		}
	})
	return "trunk"
}

// Workloads on different hosts share a VLAN and have unique addresses.
func TestClusterScopedVLAN(t *testing.T) {
	env := sharedCluster(t)
	trunk := env.createVLANNetwork()
	all := []cluster.Endpoint{
		env.attachTo(trunk, env.hostA, "va"), env.attachTo(trunk, env.hostB, "vb"),
		env.attachTo(trunk, env.hostA, "vc"), env.attachTo(trunk, env.hostB, "vd"),
	}
	seen := map[string]string{}
	for _, e := range all {
		for _, a := range endpointAddrs(e) {
			if other := seen[a.String()]; other != "" || !a.IsValid() {
				t.Errorf("%s has address %s, which is invalid or also belongs to %q", e.Name, a, other)
			}
			seen[a.String()] = e.Name
		}
	}
	env.run(env.hostA, "sh", "-ec", "ip link add link eth0 name office up type vlan id 21\nheddle network create late -d macvlan -o parent=eth0.21 --subnet 10.21.0.0/24")
	if err := env.hostA.Run(t.Context(), "heddle", "attach", "ve", "--network", "late"); err == nil || !strings.Contains(err.Error(), "VLAN 21 on eth0 already exists as interface office") {
		t.Errorf("attach to a VLAN whose interface has another name returned %v", err)
	}
	env.run(env.hostA, "sh", "-ec", "heddle network rm late\nip link del office")
	env.checkReachable(env.hostA, "va", all[1])
	env.checkReachable(env.hostB, "vd", all[2])
}
