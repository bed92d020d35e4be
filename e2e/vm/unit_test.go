//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/vm"
	"github.com/heddle-net/heddle/overlay"
)

func TestConnectivityUnderSystemd(t *testing.T) {
	w := common(t)
	a, b := w.attach(w.one, "a"), w.attach(w.two, "b")
	w.reaches(w.one, "a", b)
	w.reaches(w.two, "b", a)
}

// The unit grants the daemon little more than it needs. The daemon shares the host's mounts and can
// open the TUN device for userspace WireGuard. Health commands can switch users but cannot set the
// clock.
func TestUnitPrivileges(t *testing.T) {
	w := common(t)
	w.ok(w.one, "systemd-analyze", "security", "--no-pager", "--threshold=70", "heddle") // in tenths of the exposure score
	if its, all := w.ok(w.one, "readlink", "/proc/"+w.pid(w.one)+"/ns/mnt"), w.ok(w.one, "readlink", "/proc/1/ns/mnt"); its != all {
		t.Errorf("the daemon's mount namespace is %s, want the host's %s", its, all)
	}
	w.attach(w.one, "a", "--health-timeout", "30s", "--health-cmd", "setpriv --reuid=65534 --clear-groups true && : <> /dev/net/tun && ! date -s now")
	w.soon(time.Minute, "the probe succeeds", func(ctx context.Context) error {
		said, err := w.one.Output(ctx, "heddle", "endpoint", "ls", "--local", "--format", "{{.Health}}")
		if err == nil && strings.TrimSpace(said) != overlay.HealthHealthy {
			err = fmt.Errorf("the health is %s", said)
		}
		return err
	})
}

// Restarting, stopping or killing the unit loses no packets and recreates no links.
func TestTheUnitIsRestartedUnderTraffic(t *testing.T) {
	w := common(t)
	w.attach(w.one, "a")
	b := w.attach(w.two, "b")
	end := w.stream(w.one, "a", b)
	for _, how := range []string{
		"systemctl restart heddle",
		"systemctl stop heddle && systemctl start heddle",
		"systemctl kill --signal=KILL heddle", // Restart= brings it back
	} {
		before, was := w.links(w.one), w.pid(w.one)
		w.ok(w.one, "sh", "-c", how)
		w.soon(time.Minute, how+": the daemon answers", func(ctx context.Context) error {
			if is := w.pid(w.one); is == was || is == "0" {
				return fmt.Errorf("the daemon's PID is %s, want a new process", is)
			}
			return w.one.Run(ctx, "heddle", "endpoint", "ls", "--local")
		})
		if after := w.links(w.one); after != before {
			t.Errorf("%s: the links were\n%s\nand are\n%s", how, before, after)
		}
	}
	end()
}

// pid returns the daemon's PID, or "0" if it is not running.
func (w world) pid(h *vm.Host) string {
	w.t.Helper()
	return w.ok(h, "systemctl", "show", "-P", "MainPID", "heddle")
}

// links returns the indexes and names of all links in a host and its namespaces.
func (w world) links(h *vm.Host) string {
	w.t.Helper()
	out := w.ok(h, "sh", "-c", "ip -o link; for n in $(ls /run/netns); do echo $n; ip -n $n -o link; done")
	var b strings.Builder
	for line := range strings.Lines(out) {
		f := append(strings.Fields(line), "")
		fmt.Fprintln(&b, f[0], f[1])
	}
	return b.String()
}
