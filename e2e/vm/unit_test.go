//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/vm"
	"github.com/heddle-net/heddle/overlay"
)

//heddle:tier systemd
func TestConnectivityUnderSystemd(t *testing.T) {
	env := systemdCluster(t)
	a, b := env.attach(env.hostA, "a"), env.attach(env.hostB, "b")
	env.checkReachable(env.hostA, "a", b)
	env.checkReachable(env.hostB, "b", a)
}

// The unit grants the daemon little more than it needs. The daemon shares the host's mounts and can
// open the TUN device for userspace WireGuard. Health commands can switch users.
//
//heddle:tier systemd
func TestUnitPrivileges(t *testing.T) {
	env := systemdCluster(t)
	env.run(env.hostA, "systemd-analyze", "security", "--no-pager", "--threshold=70", "heddle") // in tenths of the exposure score
	if daemonNS, hostNS := env.run(env.hostA, "readlink", "/proc/"+env.daemonPID(env.hostA)+"/ns/mnt"), env.run(env.hostA, "readlink", "/proc/1/ns/mnt"); daemonNS != hostNS {
		t.Errorf("the daemon's mount namespace is %s, want the host's %s", daemonNS, hostNS)
	}
	env.checkHealthCommand("setpriv --reuid=65534 --clear-groups true && : <> /dev/net/tun")
}

// Nothing in a container can set the clock, so only a virtual machine shows that the unit forbids it.
func TestHealthCommandCannotSetClock(t *testing.T) {
	sharedCluster(t).checkHealthCommand("! date -s now")
}

// checkHealthCommand fails the test unless a workload on hostA passes a health command.
func (env testEnv) checkHealthCommand(command string) {
	env.t.Helper()
	env.attach(env.hostA, "a", "--health-timeout", "30s", "--health-cmd", command)
	env.waitFor("the health check succeeds", func(ctx context.Context) error {
		output, err := env.hostA.Output(ctx, "heddle", "endpoint", "ls", "--local", "--format", "{{.Health}}")
		if err == nil && strings.TrimSpace(output) != overlay.HealthHealthy {
			err = fmt.Errorf("the health is %s", output)
		}
		return err
	})
}

// Restarting, stopping, killing or freezing the unit loses no packets and recreates no links.
//
//heddle:tier systemd
func TestUnitRestartUnderTraffic(t *testing.T) {
	env := systemdCluster(t)
	env.attach(env.hostA, "a")
	b := env.attach(env.hostB, "b")
	stopPing := env.startPing(env.hostA, "a", b)
	const dropIns = "/run/systemd/system/heddle.service.d"
	for _, command := range []string{
		"systemctl restart heddle",
		"systemctl stop heddle && systemctl start heddle",
		"systemctl kill --signal=KILL heddle", // Restart= brings it back
		// The watchdog has a shorter timeout until the next reload.
		`mkdir -p ` + dropIns + ` && printf '[Service]\nWatchdogSec=2\n' >` + dropIns + `/watchdog.conf && systemctl daemon-reload &&
			systemctl reset-failed heddle && systemctl restart heddle && rm ` + dropIns + `/watchdog.conf`,
		"systemctl kill --kill-who=main --signal=STOP heddle",
		"systemctl daemon-reload && systemctl restart heddle && systemctl reset-failed heddle",
	} {
		before, old := env.links(env.hostA), env.daemonPID(env.hostA)
		env.run(env.hostA, "sh", "-c", command)
		env.waitFor(command+": the daemon responds", func(ctx context.Context) error {
			if now := env.daemonPID(env.hostA); now == old || now == "0" {
				return fmt.Errorf("the daemon's PID is %s, want a new process", now)
			}
			return env.hostA.Run(ctx, "heddle", "endpoint", "ls", "--local")
		})
		if after := env.links(env.hostA); after != before {
			t.Errorf("%s: the links changed from\n%s\nto\n%s", command, before, after)
		}
	}
	stopPing()

	env.waitFor("the daemon enables the watchdog itself", func(ctx context.Context) error {
		return env.hostA.Run(ctx, "sh", "-c", "systemctl show -P WatchdogUSec heddle | grep -x 30s")
	})
}

// daemonPID returns the daemon's PID, or "0" if it is not running.
func (env testEnv) daemonPID(h *vm.Host) string {
	env.t.Helper()
	return env.run(h, "systemctl", "show", "-P", "MainPID", "heddle")
}

// links returns the indexes and names of all links in a host and its namespaces.
func (env testEnv) links(h *vm.Host) string {
	env.t.Helper()
	out := env.run(h, "sh", "-c", "ip -o link; for n in $(ls /run/netns); do echo $n; ip -n $n -o link; done")
	var b strings.Builder
	for line := range strings.Lines(out) {
		f := append(strings.Fields(line), "")
		fmt.Fprintln(&b, f[0], f[1])
	}
	return b.String()
}
