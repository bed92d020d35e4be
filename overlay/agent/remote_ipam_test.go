package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// With an IPAM plugin, the lease has only the addresses that are in use or kept for a lost
// endpoint. A new workload requests an address instead of taking a lost one.
func TestIPAMPluginLeaseHasNoSpares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.grantSize, env.def.IPAM.Driver = 1, "fake-ipam"
		a, _ := start(t, env)
		expect := func(when string, grants, leased int) {
			t.Helper()
			env.set(func() {
				if n := countAddrs(env.lease, true); env.grants != grants || n != leased {
					t.Errorf("%s: %d grants and %d addresses, want %d and %d", when, env.grants, n, grants, leased)
				}
			})
		}
		web := attachIn(t, a, "web", "/web")
		expect("one workload", 1, 1)
		env.set(func() { env.inodes["/web"] = noInode })
		time.Sleep(2 * time.Second)
		db := attach(t, a, "db")
		expect("the first is lost", 2, 2)
		env.set(func() {
			if db.MAC.IsZero() || env.grantMAC != db.MAC {
				t.Errorf("the address was requested with MAC %s, but the endpoint has %s", env.grantMAC, db.MAC)
			}
		})
		if lost := env.endpoint(t, a, "web"); lost.State != overlay.EndpointLost || lost.IPv4 != web.IPv4 || db.IPv4 == web.IPv4 {
			t.Errorf("web had %s and is %+v; db has %s", web.IPv4, lost, db.IPv4)
		}
		if err := detach(t.Context(), a, "db", ""); err != nil {
			t.Fatal(err)
		}
		expect("the second is detached", 2, 1)
		time.Sleep(lostEndpointTTL + maintenanceInterval)
		expect("the first is forgotten", 2, 0)
	})
}
