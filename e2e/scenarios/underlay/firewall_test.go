//go:build linux

package underlay

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// startFirewalld starts firewalld after passing settings to firewall-offline-cmd.
func startFirewalld(env harness.Env, h *lab.Host, settings string) {
	env.T.Helper()
	env.Sh(h, "mount -t tmpfs none /var/log && mkdir /run/dbus && dbus-daemon --system && firewall-offline-cmd "+settings)
	daemon, err := h.Start(lab.Command{Args: []string{"firewalld", "--nofork", "--nopid"}})
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() { daemon.Kill() })
	env.AwaitShell(h, "firewall-cmd --state")
}

// firewallFixes returns the commands that doctor prints for a host's firewall.
func firewallFixes(env harness.Env, h *lab.Host) (commands []string) {
	env.T.Helper()
	for _, f := range env.Doctor(h).Findings {
		if f.Name == "firewall" && f.Verdict != "ok" {
			env.T.Log(f.Found, "=>", f.Mend)
			commands = append(commands, f.Mend)
		}
	}
	return commands
}

// applyFirewallFixes runs doctor's firewall fixes, which must all use one tool and include the
// expected text. It then reloads the firewall from its saved configuration and checks that traffic
// flows.
func applyFirewallFixes(env harness.Env, h, other *lab.Host, tool, expected, reload string) {
	env.T.Helper()
	env.CheckHTTPBlocked(h, "web", other.Addr().String())
	fixes := firewallFixes(env, h)
	if !strings.Contains(strings.Join(fixes, "\n"), expected) {
		env.T.Fatalf("doctor's fixes %q lack %q", fixes, expected)
	}
	for _, fix := range fixes {
		if !strings.HasPrefix(fix, tool) {
			env.T.Fatalf("the fix %q does not use %s", fix, tool)
		}
		env.Sh(h, fix)
	}
	env.Sh(h, reload)
	env.AwaitHTTP(h, "web", harness.BothFamilies(other, 80)...)
	env.AwaitHTTP(other, "", harness.BothFamilies(h, 8080)...)
	env.WaitFor(time.Minute, "the overlay", func(context.Context) error {
		return env.Ping(other, "peer", env.Endpoint(h, "web").IPv4.Addr())
	})
	checkFirewallOpen(env, h)
}

func checkFirewallOpen(env harness.Env, h *lab.Host) {
	env.T.Helper()
	if fixes := firewallFixes(env, h); len(fixes) > 0 {
		env.T.Errorf("doctor still suggests %q", fixes)
	}
}

func TestUFW(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "ufw")
	env, h, other := hostWithWebPort(t)
	env.Attach(other, "peer", "net")
	env.Sh(h, "ufw limit 22/tcp && ufw allow 80,443/tcp") // must not hide the closed ports
	env.EnableUFW(h)
	env.CheckHTTPBlocked(other, "", h.Addr().String()+":8080")
	applyFirewallFixes(env, h, other, "ufw ", "allow from "+other.Addr().String()+" to any port 4789 proto udp", "/lib/ufw/ufw-init flush-all && /lib/ufw/ufw-init start")

	env.Sh(h, "ufw route prepend reject proto tcp to any port 8080")
	env.CheckHTTPBlocked(other, "", harness.BothFamilies(h, 8080)...)
	env.Sh(h, "ufw disable")
}

func TestFirewalld(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "firewalld", "dbus-daemon")
	env, h, other := hostWithWebPort(t)
	env.Attach(other, "peer", "net")
	for _, service := range []string{"heddle", "heddle-nodes", "heddle-devices"} {
		env.InstallProfile(h, "firewalld/"+service+".xml", "/etc/firewalld/services/"+service+".xml")
	}
	startFirewalld(env, h, "--zone=work --add-interface=eth0")
	applyFirewallFixes(env, h, other, "firewall-cmd ",
		"--zone=work --add-rich-rule='rule priority=-1 family=ipv4 source address="+other.Addr().String()+" port port=4789 ", "firewall-cmd --reload")

	// Workloads reach the host's published ports, but its own only if the zone lists them.
	env.Serve(h)
	env.AwaitHTTP(h, "", harness.BothFamilies(h, 80)...)
	env.AwaitHTTP(h, "web", harness.BothFamilies(h, 8080)...)
	env.CheckHTTPBlocked(h, "web", harness.BothFamilies(h, 80)...)
	env.Sh(h, "firewall-cmd --zone=heddle --add-port=80/tcp")
	env.AwaitHTTP(h, "web", harness.BothFamilies(h, 80)...)

	env.Sh(h, "firewall-cmd --zone=public --add-service=heddle && firewall-cmd --zone=public --change-interface=eth0")
	checkFirewallOpen(env, h)

	// The guide's commands, which allow the nodes only.
	env.Sh(h, "firewall-cmd --zone=public --remove-service=heddle && firewall-cmd --zone=public --add-service=heddle-devices")
	if len(firewallFixes(env, h)) == 0 {
		t.Error("the service for devices opens the ports of the nodes")
	}
	env.Sh(h, "firewall-cmd --zone=public --add-rich-rule='rule family=ipv4 source address="+other.Addr().String()+"/32 service name=heddle-nodes accept'")
	checkFirewallOpen(env, h)
	env.CheckReachable(other, "peer", env.Endpoint(h, "web"))

	// Earlier releases advised the zone trusted.
	env.Sh(h, "firewall-cmd --zone=trusted --change-interface=hd-+")
	checkFirewallOpen(env, h)
	env.AwaitHTTP(h, "web", harness.BothFamilies(other, 80)...)
	env.Sh(h, "rm /etc/firewalld/zones/heddle.xml* && firewall-cmd --zone=trusted --remove-interface=hd-+ && firewall-cmd --reload")
}
