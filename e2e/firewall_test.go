//go:build linux

package e2e

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// installProfile copies a file from deploy/ to a host.
func (w world) installProfile(h *lab.Host, from, to string) {
	w.t.Helper()
	profile, err := os.ReadFile("../deploy/" + from)
	if err == nil {
		err = os.WriteFile(h.Path(to), profile, 0o644)
	}
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = os.Remove(h.Path(to)) })
}

// enableUFW installs heddle's profile without allowing it, and starts ufw with its default policies.
func (w world) enableUFW(h *lab.Host) {
	w.t.Helper()
	w.installProfile(h, "ufw/heddle", "/etc/ufw/applications.d/heddle")
	w.sh(h, "ufw --force enable")
}

// startFirewalld starts firewalld after passing settings to firewall-offline-cmd.
func (w world) startFirewalld(h *lab.Host, settings string) {
	w.t.Helper()
	w.sh(h, "mount -t tmpfs none /var/log && mkdir /run/dbus && dbus-daemon --system && firewall-offline-cmd "+settings)
	daemon, err := h.Start(lab.Command{Args: []string{"firewalld", "--nofork", "--nopid"}})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { daemon.Kill() })
	w.awaitShell(h, "firewall-cmd --state")
}

// firewallFixes returns the commands that doctor prints for a host's firewall.
func (w world) firewallFixes(h *lab.Host) (commands []string) {
	w.t.Helper()
	for _, f := range w.examine(h).Findings {
		if f.Name == "firewall" && f.Verdict != "ok" {
			w.t.Log(f.Found, "=>", f.Mend)
			commands = append(commands, f.Mend)
		}
	}
	return commands
}

// followDoctor runs doctor's firewall fixes, which must all use one tool and include the expected
// text. It then reloads the firewall from its saved configuration and checks that traffic flows.
func (w world) followDoctor(h, other *lab.Host, tool, expected, reload string) {
	w.t.Helper()
	w.blockedHTTP(h, "web", other.Addr().String())
	fixes := w.firewallFixes(h)
	if !strings.Contains(strings.Join(fixes, "\n"), expected) {
		w.t.Fatalf("doctor's fixes %q lack %q", fixes, expected)
	}
	for _, fix := range fixes {
		if !strings.HasPrefix(fix, tool) {
			w.t.Fatalf("the fix %q does not use %s", fix, tool)
		}
		w.sh(h, fix)
	}
	w.sh(h, reload)
	w.awaitHTTP(h, "web", bothFamilies(other, 80)...)
	w.awaitHTTP(other, "", bothFamilies(h, 8080)...)
	w.soon(time.Minute, "the overlay", func(context.Context) error {
		return w.ping(other, "peer", w.endpoint(h, "web").IPv4.Addr())
	})
	w.firewallIsOpen(h)
}

func (w world) firewallIsOpen(h *lab.Host) {
	w.t.Helper()
	if fixes := w.firewallFixes(h); len(fixes) > 0 {
		w.t.Errorf("doctor still suggests %q", fixes)
	}
}

func TestUFW(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "ufw")
	w, h, other := hostWithWebPort(t)
	w.attach(other, "peer", "net")
	w.sh(h, "ufw limit 22/tcp && ufw allow 80,443/tcp") // must not hide the closed ports
	w.enableUFW(h)
	w.blockedHTTP(other, "", h.Addr().String()+":8080")
	w.followDoctor(h, other, "ufw ", "ufw allow 5377/tcp", "/lib/ufw/ufw-init flush-all && /lib/ufw/ufw-init start")

	w.sh(h, "ufw route prepend reject proto tcp to any port 8080")
	w.blockedHTTP(other, "", bothFamilies(h, 8080)...)
	w.sh(h, "ufw disable")
}

func TestFirewalld(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "firewalld", "dbus-daemon")
	w, h, other := hostWithWebPort(t)
	w.attach(other, "peer", "net")
	w.installProfile(h, "firewalld/heddle.xml", "/etc/firewalld/services/heddle.xml")
	w.startFirewalld(h, "--zone=work --add-interface=eth0")
	w.followDoctor(h, other, "firewall-cmd ", "--zone=work --add-port=4789/udp", "firewall-cmd --reload")

	w.sh(h, "firewall-cmd --zone=public --add-service=heddle && firewall-cmd --zone=public --change-interface=eth0")
	w.firewallIsOpen(h)
	w.sh(h, "firewall-cmd --zone=trusted --remove-interface=hd-+")
}
