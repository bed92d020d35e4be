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
func (env testEnv) installProfile(h *lab.Host, from, to string) {
	env.t.Helper()
	profile, err := os.ReadFile("../deploy/" + from)
	if err == nil {
		err = os.WriteFile(h.Path(to), profile, 0o644)
	}
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { _ = os.Remove(h.Path(to)) })
}

// enableUFW installs heddle's profile without allowing it, and starts ufw with its default policies.
func (env testEnv) enableUFW(h *lab.Host) {
	env.t.Helper()
	env.installProfile(h, "ufw/heddle", "/etc/ufw/applications.d/heddle")
	env.sh(h, "ufw --force enable")
}

// startFirewalld starts firewalld after passing settings to firewall-offline-cmd.
func (env testEnv) startFirewalld(h *lab.Host, settings string) {
	env.t.Helper()
	env.sh(h, "mount -t tmpfs none /var/log && mkdir /run/dbus && dbus-daemon --system && firewall-offline-cmd "+settings)
	daemon, err := h.Start(lab.Command{Args: []string{"firewalld", "--nofork", "--nopid"}})
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { daemon.Kill() })
	env.awaitShell(h, "firewall-cmd --state")
}

// firewallFixes returns the commands that doctor prints for a host's firewall.
func (env testEnv) firewallFixes(h *lab.Host) (commands []string) {
	env.t.Helper()
	for _, f := range env.doctor(h).Findings {
		if f.Name == "firewall" && f.Verdict != "ok" {
			env.t.Log(f.Found, "=>", f.Mend)
			commands = append(commands, f.Mend)
		}
	}
	return commands
}

// applyFirewallFixes runs doctor's firewall fixes, which must all use one tool and include the
// expected text. It then reloads the firewall from its saved configuration and checks that traffic
// flows.
func (env testEnv) applyFirewallFixes(h, other *lab.Host, tool, expected, reload string) {
	env.t.Helper()
	env.checkHTTPBlocked(h, "web", other.Addr().String())
	fixes := env.firewallFixes(h)
	if !strings.Contains(strings.Join(fixes, "\n"), expected) {
		env.t.Fatalf("doctor's fixes %q lack %q", fixes, expected)
	}
	for _, fix := range fixes {
		if !strings.HasPrefix(fix, tool) {
			env.t.Fatalf("the fix %q does not use %s", fix, tool)
		}
		env.sh(h, fix)
	}
	env.sh(h, reload)
	env.awaitHTTP(h, "web", bothFamilies(other, 80)...)
	env.awaitHTTP(other, "", bothFamilies(h, 8080)...)
	env.waitFor(time.Minute, "the overlay", func(context.Context) error {
		return env.ping(other, "peer", env.endpoint(h, "web").IPv4.Addr())
	})
	env.checkFirewallOpen(h)
}

func (env testEnv) checkFirewallOpen(h *lab.Host) {
	env.t.Helper()
	if fixes := env.firewallFixes(h); len(fixes) > 0 {
		env.t.Errorf("doctor still suggests %q", fixes)
	}
}

func TestUFW(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "ufw")
	env, h, other := hostWithWebPort(t)
	env.attach(other, "peer", "net")
	env.sh(h, "ufw limit 22/tcp && ufw allow 80,443/tcp") // must not hide the closed ports
	env.enableUFW(h)
	env.checkHTTPBlocked(other, "", h.Addr().String()+":8080")
	env.applyFirewallFixes(h, other, "ufw ", "ufw allow 5377/tcp", "/lib/ufw/ufw-init flush-all && /lib/ufw/ufw-init start")

	env.sh(h, "ufw route prepend reject proto tcp to any port 8080")
	env.checkHTTPBlocked(other, "", bothFamilies(h, 8080)...)
	env.sh(h, "ufw disable")
}

func TestFirewalld(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "firewalld", "dbus-daemon")
	env, h, other := hostWithWebPort(t)
	env.attach(other, "peer", "net")
	for _, service := range []string{"heddle", "heddle-nodes", "heddle-devices"} {
		env.installProfile(h, "firewalld/"+service+".xml", "/etc/firewalld/services/"+service+".xml")
	}
	env.startFirewalld(h, "--zone=work --add-interface=eth0")
	env.applyFirewallFixes(h, other, "firewall-cmd ", "--zone=work --add-port=4789/udp", "firewall-cmd --reload")

	env.sh(h, "firewall-cmd --zone=public --add-service=heddle && firewall-cmd --zone=public --change-interface=eth0")
	env.checkFirewallOpen(h)

	// The guide's commands, which allow the nodes only.
	env.sh(h, "firewall-cmd --zone=public --remove-service=heddle && firewall-cmd --zone=public --add-service=heddle-devices")
	if len(env.firewallFixes(h)) == 0 {
		t.Error("the service for devices opens the ports of the nodes")
	}
	env.sh(h, "firewall-cmd --zone=public --add-rich-rule='rule family=ipv4 source address="+other.Addr().String()+"/32 service name=heddle-nodes accept'")
	env.checkFirewallOpen(h)
	env.checkReachable(other, "peer", env.endpoint(h, "web"))
	env.sh(h, "firewall-cmd --zone=trusted --remove-interface=hd-+")
}
