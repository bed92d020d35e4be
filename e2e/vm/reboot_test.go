//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/vm"
)

// With the manager off, a rebooted node restores its workloads from its own disk, with their
// namespaces and addresses: on an overlay, on a VLAN and in a unit. Nodes also keep working when
// their certificates and leases suddenly age by a year and cannot be renewed.
//
//heddle:tier release
func TestRebootAndClockJumpWithoutManager(t *testing.T) {
	env := sharedCluster(t)
	a, b := env.attach(env.hostA, "a"), env.attach(env.hostB, "b")
	trunk := env.createVLANNetwork()
	va, vb := env.attachTo(trunk, env.hostA, "va"), env.attachTo(trunk, env.hostB, "vb")
	env.startAttachedUnit(env.hostA)
	env.awaitUnitReachable(env.hostB, "b")
	env.withoutManager(func() {
		before := env.workloads(env.hostA)
		if err := env.hostA.Reboot(t.Context()); err != nil {
			t.Fatal(err)
		}
		env.awaitReachable(env.hostA, "a", b)
		env.awaitReachable(env.hostA, "va", vb)
		env.awaitUnitReachable(env.hostB, "b")
		if after := env.workloads(env.hostA); after != before {
			t.Errorf("the workloads changed from\n%s\nto\n%s", before, after)
		}
		env.checkReachable(env.hostB, "b", a)
		env.checkReachable(env.hostB, "vb", va)
		env.checkClockJump(a, b)
	})
}

func (env testEnv) checkClockJump(a, b cluster.Endpoint) {
	env.t.Helper()
	stopPing := env.startPing(env.hostA, "a", b)
	env.setClocks(365 * 24 * time.Hour)
	defer env.setClocks(0)
	env.run(env.hostA, "systemctl", "restart", "heddle")
	env.run(env.hostB, "systemctl", "restart", "heddle")
	c := env.attach(env.hostA, "c")
	env.awaitReachable(env.hostB, "b", c)
	stopPing()
	env.checkReachable(env.hostB, "b", a)
}

// setClocks sets the workers' clocks ahead of this machine's by the given duration.
func (env testEnv) setClocks(ahead time.Duration) {
	env.t.Helper()
	for _, h := range []*vm.Host{env.hostA, env.hostB} {
		env.run(h, "date", "-s", "@"+strconv.FormatInt(time.Now().Add(ahead).Unix(), 10))
	}
}

// withoutManager powers the manager off while step runs, then waits until it is the leader again.
func (env testEnv) withoutManager(step func()) {
	env.t.Helper()
	if err := env.manager.PowerOff(); err != nil {
		env.t.Fatal(err)
	}
	defer func() {
		if err := env.manager.Boot(context.Background()); err != nil {
			env.t.Fatal(err)
		}
		env.waitFor("the manager is the leader again", func(ctx context.Context) error {
			out, err := env.manager.Output(ctx, "heddle", "node", "ls", "--format", "{{.Name}} {{.Status}}")
			if err == nil && strings.Count(out, "ready") < 3 {
				err = fmt.Errorf("the nodes are %q", out)
			}
			return err
		})
	}()
	step()
}

// awaitReachable waits until a workload reaches each address of another.
func (env testEnv) awaitReachable(h *vm.Host, workload string, to cluster.Endpoint) {
	env.t.Helper()
	for _, a := range endpointAddrs(to) {
		env.waitFor(workload+" reaches "+to.Name, func(ctx context.Context) error {
			return h.Run(ctx, probeInWorkload(workload, "ping", a.String())...)
		})
	}
}
