//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
)

// A daemon that can open nothing keeps its workloads connected, and catches up afterwards.
func TestOutOfDescriptors(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	m, h := env.Host(1), env.Host(2)
	env.Heddle(m, "network", "create", "net")
	env.Attach(m, "client", "net")
	done := env.StartPing(m, "client", env.Attach(h, "server", "net").IPv4.Addr())
	broken := env.Attach(h, "broken", "net")

	daemon := h.Daemon().PID()
	env.Sh(h, fmt.Sprintf("prlimit --pid %d --nofile=3: && ip -n broken link del eth0", daemon))
	late := env.Attach(m, "late", "net")
	env.WaitFor(harness.SlowTimeout, "the daemon reports the shortage", func(context.Context) error {
		if !strings.Contains(h.DaemonLog(), "too many open files") {
			return errors.New("it has not")
		}
		return nil
	})
	env.CheckOutput(h, "ip netns exec server getent hosts broken", broken.IPv4.Addr().String())

	env.Sh(h, fmt.Sprintf("prlimit --pid %d --nofile=1024:", daemon))
	env.AwaitShell(h, "ip netns exec broken busybox ping -c 1 -W 1 "+late.IPv4.Addr().String())
	done()
}

// Workloads restart on a standalone node, and on the only manager, although the disk is read-only and
// /run is full.
func TestNothingIsWritable(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1})
	m, standalone := env.Host(1), env.StandaloneHost(2)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	env.Heddle(m, "network", "create", "net")
	env.Heddle(standalone, "network", "create", "net", "--driver", "bridge")

	for _, h := range env.Hosts() {
		env.Attach(h, "client", "net")
		env.Attach(h, "unit", "net")
		env.StopDaemons(h)
		env.Sh(h, "mount -o remount,bind,ro /var/lib/heddle && mount -o remount,size=16m /run")
		env.StartDaemons(h)

		for range 3 {
			env.Heddle(h, "detach", "unit")
			env.Sh(h, "! head -c 32M /dev/zero >> /run/filler")
			env.CheckReachable(h, "client", env.Attach(h, "unit", "net"))
		}

		env.AwaitProblem(h, "cannot be saved", true)
		env.Sh(h, "rm /run/filler && mount -o remount,bind,rw /var/lib/heddle")
		env.AwaitProblem(h, "cannot be saved", false)
	}
}

func TestUnsavedRevocationFails(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	h := env.Host(2)
	env.Heddle(env.Host(1), "network", "create", "net")
	env.Sh(h, "heddle attach unit --network net && heddle device add laptop --network net")
	env.StopDaemons(h)
	env.Sh(h, "mount -o remount,bind,ro /var/lib/heddle")
	env.StartDaemons(h)

	env.HeddleFails(h, 1, []string{"laptop is disconnected", "cannot be saved"}, "device", "rm", "laptop")
	env.CheckOutput(h, "heddle detach unit 2>&1", "warning: recent changes cannot be saved")

	env.Sh(h, "mount -o remount,bind,rw /var/lib/heddle")
	env.AwaitProblem(h, "cannot be saved", false)
	env.RestartDaemon(h)
	if left := env.Heddle(h, "endpoint", "ls", "--local", "-q"); left != "" {
		t.Errorf("these endpoints have returned: %s", left)
	}
}
