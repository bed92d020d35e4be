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
//
//heddle:tier release
func TestNodeLocalDrivers(t *testing.T) {
	checkDrivers(t, slices.Concat(matrix.Drivers, matrix.ModuleDrivers))
}

// No native test covers these drivers.
func TestIPvlanAndVLANs(t *testing.T) { checkDrivers(t, matrix.ModuleDrivers) }

func checkDrivers(t *testing.T, drivers []matrix.Driver) {
	env := standaloneHosts(t)
	families := matrix.Families
	if testing.Short() {
		families = families[2:] // dual stack only
	}
	m := matrix.New(env.hostA, vm.Program, drivers, families)
	do := func(what string, steps ...func(context.Context) error) {
		t.Helper()
		start := time.Now()
		for _, step := range steps {
			if err := step(t.Context()); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
		}
		t.Log(what, time.Since(start).Round(time.Second))
	}
	checkConnectivity := func(ctx context.Context) error {
		env.waitFor("connectivity is as expected", m.Check)
		return nil
	}
	do("attach", m.CreateParents, m.Attach, checkConnectivity)
	env.run(env.hostA, "heddle", "attach", "shares", "--network", "host")
	env.run(env.hostA, "heddle", "attach", "lonely", "--network", "none")
	before := env.workloads(env.hostA)
	do("drift", m.Drift, checkConnectivity)
	do("drift while the daemon is killed", func(ctx context.Context) error {
		return env.hostA.Run(ctx, "systemctl", "kill", "--signal=KILL", "heddle")
	}, m.Drift, checkConnectivity)
	do("reboot", env.hostA.Reboot, m.CreateParents, checkConnectivity)
	if after := env.workloads(env.hostA); after != before {
		t.Errorf("the workloads changed from\n%s\nto\n%s", before, after)
	}
	if links := env.run(env.hostA, "ip", "-n", "lonely", "-br", "link"); !strings.HasPrefix(links, "lo") || strings.Contains(links, "\n") {
		t.Errorf("a workload on network none has links\n%s", links)
	}
	env.run(env.hostA, "heddle", "detach", "shares")
	env.run(env.hostA, "heddle", "detach", "lonely")
	env.run(env.hostA, "heddle", "network", "rm", "host", "none")
	do("detach", m.Detach)
	env.waitFor("VLAN links are removed with the last workload", func(ctx context.Context) error {
		left, err := env.hostA.Output(ctx, "ip", "-br", "link", "show", "type", "vlan")
		if err == nil && left != "" {
			err = fmt.Errorf("leftover links: %s", left)
		}
		return err
	})
	do("remove the parent interfaces", m.RemoveParents)
}

// workloads lists a host's workloads with their networks and addresses.
func (env testEnv) workloads(h *vm.Host) string {
	env.t.Helper()
	return env.run(h, "heddle", "endpoint", "ls", "--local", "--format", "{{.ID}} {{.Name}} {{.Network}} {{.IPv4}} {{.IPv6}} {{.MAC}} {{.State}}")
}
