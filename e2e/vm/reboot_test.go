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
func TestWhileTheManagerIsOff(t *testing.T) {
	w := common(t)
	a, b := w.attach(w.one, "a"), w.attach(w.two, "b")
	trunk := w.trunk()
	va, vb := w.attachTo(trunk, w.one, "va"), w.attachTo(trunk, w.two, "vb")
	w.unit(w.one)
	w.serves(w.two, "b")
	w.withoutManager(func() {
		before := w.workloads(w.one)
		if err := w.one.Reboot(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.awaitReachable(w.one, "a", b)
		w.awaitReachable(w.one, "va", vb)
		w.serves(w.two, "b")
		if after := w.workloads(w.one); after != before {
			t.Errorf("the workloads were\n%s\nand are\n%s", before, after)
		}
		w.reaches(w.two, "b", a)
		w.reaches(w.two, "vb", va)
		w.checkClockJump(a, b)
	})
}

func (w world) checkClockJump(a, b cluster.Endpoint) {
	w.t.Helper()
	end := w.stream(w.one, "a", b)
	w.setClocks(365 * 24 * time.Hour)
	defer w.setClocks(0)
	w.ok(w.one, "systemctl", "restart", "heddle")
	w.ok(w.two, "systemctl", "restart", "heddle")
	c := w.attach(w.one, "c")
	w.awaitReachable(w.two, "b", c)
	end()
	w.reaches(w.two, "b", a)
}

// setClocks sets the workers' clocks ahead of this machine's by the given duration.
func (w world) setClocks(ahead time.Duration) {
	w.t.Helper()
	for _, h := range []*vm.Host{w.one, w.two} {
		w.ok(h, "date", "-s", "@"+strconv.FormatInt(time.Now().Add(ahead).Unix(), 10))
	}
}

// withoutManager powers the manager off while step runs, then waits until it is the leader again.
func (w world) withoutManager(step func()) {
	w.t.Helper()
	if err := w.manager.PullPlug(); err != nil {
		w.t.Fatal(err)
	}
	defer func() {
		if err := w.manager.Boot(context.Background()); err != nil {
			w.t.Fatal(err)
		}
		w.soon(time.Minute, "the manager is the leader again", func(ctx context.Context) error {
			out, err := w.manager.Output(ctx, "heddle", "node", "ls", "--format", "{{.Name}} {{.Status}}")
			if err == nil && strings.Count(out, "ready") < 3 {
				err = fmt.Errorf("the nodes are %q", out)
			}
			return err
		})
	}()
	step()
}

// awaitReachable waits until a workload reaches each address of another.
func (w world) awaitReachable(h *vm.Host, workload string, to cluster.Endpoint) {
	w.t.Helper()
	for _, a := range addrs(to) {
		w.soon(time.Minute, workload+" reaches "+to.Name, func(ctx context.Context) error {
			return h.Run(ctx, in(workload, "ping", a.String())...)
		})
	}
}
