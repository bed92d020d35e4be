//go:build linux

package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// CopyState copies one host's state to another, like cloning a VM from a template.
func (env Env) CopyState(from, to *lab.Host) {
	env.T.Helper()
	const dir = "/var/lib/heddle/"
	if err := errors.Join(from.StopDaemon(), to.StopDaemon()); err != nil {
		env.T.Fatal(err)
	}
	old, err := os.ReadDir(to.Path(dir))
	for _, f := range old {
		err = errors.Join(err, os.RemoveAll(to.Path(dir+f.Name())))
	}
	if err != nil {
		env.T.Fatal(err)
	}
	if out, err := exec.Command("cp", "-a", from.Path(dir)+".", to.Path(dir)).CombinedOutput(); err != nil {
		env.T.Fatalf("%v: %s", err, out)
	}
	if err := from.StartDaemon(); err != nil {
		env.T.Fatal(err)
	}
	env.AwaitRecovered(from)
}

// SetClock offsets the clock of heddle processes that start on hosts from now on.
func (env Env) SetClock(dir string, offset time.Duration, hosts ...*lab.Host) {
	env.T.Helper()
	program, err := cluster.Bin()
	if err != nil {
		env.T.Fatal(err)
	}
	file := filepath.Join(dir, "heddle")
	line := strings.Join(probe.Args("clock", "/run/clock", filepath.Join(program, "heddle")), " ")
	if err := os.WriteFile(file, []byte("#!/bin/sh\nexec "+line+" \"$@\"\n"), 0o755); err != nil {
		env.T.Fatal(err)
	}
	for _, h := range hosts {
		env.Sh(h, fmt.Sprintf("echo %d > /run/clock", int(offset.Seconds())))
		h.Install(file)
	}
}

// SimulateReboot simulates a reboot of a host's network state and boot ID. It does not stop
// processes.
func (env Env) SimulateReboot(h *lab.Host) {
	env.T.Helper()
	// The kernel destroys namespaces asynchronously. Delete their links first, so that they stop
	// responding.
	env.Sh(h, `for n in $(ls /run/netns); do
			for l in $(ip -n $n -o link | cut -d: -f2 | cut -d@ -f1); do test $l = lo || ip -n $n link del $l 2>/dev/null || true; done
			ip netns del $n
		done
		nft flush ruleset
		echo 5bca2e8e-0000-4000-8000-000000000001 > /run/boot && mount --bind /run/boot /proc/sys/kernel/random/boot_id`)
}

// RestartWithFlags restarts a daemon with the given flags.
func (env Env) RestartWithFlags(h *lab.Host, flags ...string) {
	env.T.Helper()
	if err := h.StopDaemon(); err != nil {
		env.T.Fatal(err)
	}
	if err := h.StartDaemon(flags...); err != nil {
		env.T.Fatal(err)
	}
}

// StopDaemons stops the hosts' daemons, one after another.
func (env Env) StopDaemons(hosts ...*lab.Host) {
	env.T.Helper()
	for _, h := range hosts {
		if err := h.StopDaemon(); err != nil {
			env.T.Fatal(err)
		}
	}
}

// StartDaemons starts the hosts' daemons, one after another.
func (env Env) StartDaemons(hosts ...*lab.Host) {
	env.T.Helper()
	for _, h := range hosts {
		if err := h.StartDaemon(); err != nil {
			env.T.Fatal(err)
		}
	}
}

// RestartDaemon kills a host's daemon, restarts it and waits until it has recovered.
func (env Env) RestartDaemon(h *lab.Host) {
	env.T.Helper()
	if err := h.KillDaemon(); err != nil {
		env.T.Fatal(err)
	}
	if err := h.StartDaemon(); err != nil {
		env.T.Fatal(err)
	}
	env.AwaitRecovered(h)
}

// AwaitRecovered waits until a host's endpoints are ready, its peers are alive and, if the manager
// is running, it is connected to the manager.
func (env Env) AwaitRecovered(h *lab.Host) {
	env.T.Helper()
	env.WaitFor(testenv.Timeout, h.Name()+" has recovered", func(ctx context.Context) error {
		var s cluster.Status
		if err := env.JSON(ctx, h, &s, "status", "--format", "json"); err != nil {
			return err
		}
		for _, e := range s.Endpoints {
			if e.State != "ready" {
				return fmt.Errorf("%s is %s", e.Name, e.State)
			}
		}
		for _, p := range s.Peers {
			if p.State != "alive" && p.Name != "n1" {
				return fmt.Errorf("%s is %s", p.Name, p.State)
			}
		}
		connected := false
		for _, m := range s.Managers {
			connected = connected || m.Following
		}
		if env.Host(1).Daemon() != nil && !connected {
			return errors.New("not connected to a manager")
		}
		return nil
	})
}

// StateDir is the daemon's data directory.
const StateDir = "/var/lib/heddle"
