//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/store"
)

// A worker uses a lease as soon as it is granted, and may stop before its copy of the cluster state
// includes it. If the only manager is then rolled back, the lease is all that is left of the lost
// history.
func TestRollbackPastALeaseThatOnlyItsOwnerHas(t *testing.T) {
	harness.Parallel(t)
	for _, c := range []struct {
		name      string
		writes    int  // by the manager, before the worker returns
		recovered bool // the other worker has made the manager start a new epoch by then
	}{
		{name: "no writes"},
		{name: "longer log", writes: 6},
		{name: "new epoch", recovered: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
			m, owner, other := env.Host(1), env.Host(2), env.Host(3)
			env.StopDaemons(owner, other, m)
			earlier := storedClusterState(env, owner)
			env.Sh(m, "cp -a /var/lib/heddle /run/image")
			env.StartDaemons(m, owner)

			if c.recovered {
				env.StartDaemons(other)
				env.Heddle(other, "network", "create", "seen")
				env.Attach(other, "seen", "seen")
				env.StopDaemons(other)
			}
			env.Heddle(owner, "network", "create", "late")
			first := env.Attach(owner, "first", "late")
			env.StopDaemons(owner, m)
			storeClusterState(env, owner, earlier)
			env.Sh(m, "rm -r /var/lib/heddle/* && cp -a /run/image/. /var/lib/heddle")

			env.StartDaemons(other, m)
			for i := range c.writes {
				env.Heddle(m, "network", "create", fmt.Sprint("beyond", i))
			}
			env.StartDaemons(owner)
			env.WaitFor(testenv.Timeout, "the worker's network is recovered", func(ctx context.Context) error {
				_, err := env.Do(ctx, m, "network", "inspect", "late")
				return err
			})
			if second := env.Attach(other, "second", "late"); second.IPv4 == first.IPv4 {
				t.Errorf("%s was allocated twice", first.IPv4)
			}
			env.CheckReachable(other, "second", first)
		})
	}
}

const nodeDatabase = "/var/lib/heddle/node.db"

// storedClusterState returns the copy of the cluster state that a stopped daemon has saved.
func storedClusterState(env harness.Env, h *lab.Host) *overlay.ClusterState {
	env.T.Helper()
	db, err := store.Open(h.Path(nodeDatabase), "")
	if err != nil {
		env.T.Fatal(err)
	}
	state, err := db.LoadClusterState()
	if err := errors.Join(err, db.Close()); err != nil {
		env.T.Fatal(err)
	}
	return state
}

// storeClusterState replaces a stopped daemon's copy of the cluster state, and keeps its leases.
func storeClusterState(env harness.Env, h *lab.Host, state *overlay.ClusterState) {
	env.T.Helper()
	if err := os.Remove(h.Path(nodeDatabase + ".journal")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		env.T.Fatal(err)
	}
	db, err := store.Open(h.Path(nodeDatabase), "")
	if err != nil {
		env.T.Fatal(err)
	}
	if err := errors.Join(db.SaveClusterState(state), db.Close()); err != nil {
		env.T.Fatal(err)
	}
}
