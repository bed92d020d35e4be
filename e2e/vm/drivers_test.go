//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/matrix"
	"github.com/heddle-net/heddle/e2e/vm"
)

// Debian's kernel also has ipvlan and VLANs. A standalone host runs every driver mode with each
// address family. Packets pass only where they should, through kernel drift, a daemon crash and a
// reboot, and workloads keep their identities across the reboot.
func TestNodeLocalDrivers(t *testing.T) {
	w := alone(t)
	families := matrix.Families
	if testing.Short() {
		families = families[2:] // dual stack only
	}
	m := matrix.New(w.one, vm.Program, slices.Concat(matrix.Drivers, matrix.ModuleDrivers), families)
	do := func(what string, steps ...func(context.Context) error) {
		t.Helper()
		begin := time.Now()
		for _, step := range steps {
			if err := step(t.Context()); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
		}
		t.Log(what, time.Since(begin).Round(time.Second))
	}
	works := func(ctx context.Context) error {
		w.soon(3*time.Minute, "packets pass as they should", m.Check)
		return nil
	}
	do("attach", m.CreateParents, m.Attach, works)
	w.ok(w.one, "heddle", "attach", "shares", "--network", "host")
	w.ok(w.one, "heddle", "attach", "lonely", "--network", "none")
	before := w.workloads(w.one)
	do("drift", m.Drift, works)
	do("drift while the daemon is killed", func(ctx context.Context) error {
		return w.one.Run(ctx, "systemctl", "kill", "--signal=KILL", "heddle")
	}, m.Drift, works)
	do("reboot", w.one.Reboot, m.CreateParents, works)
	if after := w.workloads(w.one); after != before {
		t.Errorf("the workloads were\n%s\nand are\n%s", before, after)
	}
	if links := w.ok(w.one, "ip", "-n", "lonely", "-br", "link"); !strings.HasPrefix(links, "lo") || strings.Contains(links, "\n") {
		t.Errorf("a workload on network none has links\n%s", links)
	}
	w.ok(w.one, "heddle", "detach", "shares")
	w.ok(w.one, "heddle", "detach", "lonely")
	w.ok(w.one, "heddle", "network", "rm", "host", "none")
	do("detach", m.Detach)
	w.soon(3*time.Minute, "VLAN links are removed with the last workload", func(ctx context.Context) error {
		left, err := w.one.Output(ctx, "ip", "-br", "link", "show", "type", "vlan")
		if err == nil && left != "" {
			err = fmt.Errorf("leftover links: %s", left)
		}
		return err
	})
	do("unwire", m.RemoveParents)
}

// workloads lists a host's workloads with their networks and addresses.
func (w world) workloads(h *vm.Host) string {
	w.t.Helper()
	return w.ok(h, "heddle", "endpoint", "ls", "--local", "--format", "{{.ID}} {{.Name}} {{.Network}} {{.IPv4}} {{.IPv6}} {{.MAC}} {{.State}}")
}
