//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The addresses of the sites that startSites serves.
var (
	apiSite     = netip.MustParseAddr("203.0.113.7")
	apiSite6    = netip.MustParseAddr("2001:db8::7")
	cdnSite     = netip.MustParseAddr("203.0.113.8")
	privateSite = netip.MustParseAddr("192.168.78.9")
)

// startSites makes a host outside the cluster the DNS server of the other hosts, and the server of
// the sites on port 80.
func (env testEnv) startSites(outside *lab.Host, hosts ...*lab.Host) {
	env.t.Helper()
	testenv.NeedTools(env.t, "dnsmasq")
	env.sh(outside, fmt.Sprintf("for a in %s %s %s %s; do ip addr add $a dev lo; done", apiSite, apiSite6, cdnSite, privateSite))
	env.startServer(outside, probe.Args("answer", "-name", "site", "-port", "80"))
	server, err := outside.Start(lab.Command{Args: []string{
		"dnsmasq", "-k", "--pid-file", "--no-resolv", "--no-hosts", "--local=/#/", "--local-ttl=3600",
		fmt.Sprintf("--host-record=api.example.test,%s,%s", apiSite, apiSite6), "--host-record=edge.cdn.test," + cdnSite.String(),
		"--host-record=other.test," + cdnSite.String(), "--cname=www.example.test,edge.cdn.test",
		"--host-record=nas.example.test," + privateSite.String(),
	}})
	env.must(err)
	env.t.Cleanup(func() { _ = server.Kill() })
	for _, h := range hosts {
		env.sh(h, fmt.Sprintf("set -e; ip route add 203.0.113.0/24 via %s; ip route add %s via %[1]s; ip route add %[3]s via %[4]s",
			outside.Addr(), privateSite, apiSite6, outside.Addr6()))
		env.writeFile(h, "/etc/resolv.conf", fmt.Sprintf("nameserver %s\n", outside.Addr()))
		env.awaitOutput(h, "NOERROR", probe.Args("ask", "-wait", "1s", "api.example.test")...)
	}
}

// awaitOutput repeats a command until its output contains want, and stops the test otherwise.
func (env testEnv) awaitOutput(h *lab.Host, want string, args ...string) {
	env.t.Helper()
	env.must(eventually(env.t.Context(), slowTimeout, func(ctx context.Context) error {
		out, err := h.Output(ctx, args...)
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			return fmt.Errorf("%v on %s: got %q (%v), want %q", args, h.Name(), out, err, want)
		}
		return nil
	}))
}

// policyFile writes a policy to a host, and returns its path.
func (env testEnv) policyFile(h *lab.Host, text string) string {
	env.t.Helper()
	env.writeFile(h, "/run/policy.toml", text)
	return "/run/policy.toml"
}

// greeting returns the command with which a workload sends one request to port 80.
func greeting(workload string, to netip.Addr, flags ...string) []string {
	flags = slices.Concat([]string{"-n", "1", "-timeout", "500ms"}, flags, []string{netip.AddrPortFrom(to, 80).String()})
	return inNetns(workload, probe.Args("greet", flags...))
}

// These are found in the output of a greeting.
const (
	greeted    = `"Errors":null`
	notGreeted = "i/o timeout"
)

// awaitFlow repeats a command on h until the manager lists a flow, as "VERDICT FROM TO PORT/PROTO".
func (env testEnv) awaitFlow(network, want string, h *lab.Host, command []string, flags ...string) {
	env.t.Helper()
	env.must(eventually(env.t.Context(), slowTimeout, func(ctx context.Context) error {
		_ = h.Run(ctx, command...)
		const format = `{{.Verdict}} {{or .From.Name .From.Kind}} {{or .To.Name (join .To.Names ",") .To.Kind}} {{.Port}}/{{.Proto}}`
		out, err := env.Do(ctx, env.Host(1), append([]string{"flows", network, "--format", format}, flags...)...)
		if !slices.Contains(strings.Split(out, "\n"), want) {
			return fmt.Errorf("flow %q is not listed (%v):\n%s", want, err, out)
		}
		return nil
	}))
}

// The path from an open network through audit and suggest to an enforced policy with DNS names.
func TestFlowsAndDNSRules(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	manager, worker := env.Host(1), env.Host(2)
	env.startSites(env.Host(3), manager, worker)
	env.heddle(manager, "network", "create", "blue", "--subnet", "10.81.0.0/24", "--subnet", "fd00:81::/64")
	db := env.attach(manager, "db", "blue", "--tag", "db").IPv4.Addr()
	web := env.attach(worker, "web", "blue", "--tag", "web", "--publish", "8080:80").IPv4.Addr()
	env.attach(worker, "web2", "blue", "--tag", "web")
	env.attach(worker, "plain", "blue")
	env.startServer(manager, inNetns("db", probe.Args("answer", "-name", "db", "-port", "80")))
	env.startServer(worker, inNetns("web", probe.Args("answer", "-name", "web", "-port", "80")))
	env.awaitOutput(worker, greeted, greeting("web", db)...)
	env.awaitOutput(manager, greeted, greeting("db", web)...)
	ask := func(workload string, args ...string) []string { return inNetns(workload, probe.Args("ask", args...)) }
	step := func(name string, run func(env testEnv)) {
		if !t.Run(name, func(t *testing.T) { run(testEnv{env.Cluster, t, env.finalChecks}) }) {
			t.FailNow()
		}
	}

	step("a dry run lists an idle connection", func(env testEnv) {
		env.heddleFails(manager, 1, []string{"no policy", "audit"}, "flows", "blue")
		stop := env.startGreeting(worker, "web", db, "-keep", "-every", "1h", "-timeout", "30s")
		defer stop(0)
		file := env.policyFile(manager, `mode = "enforce"`)
		env.awaitOutput(manager, fmt.Sprintf("web (%s) db (%s) 80/tcp 1 connection", web, db), "heddle", "policy", "apply", "blue", file, "--dry-run")
	})

	step("audit", func(env testEnv) {
		env.heddle(manager, "policy", "apply", "blue", env.policyFile(manager, `mode = "audit"`))
		env.awaitFlow("blue", "audited web db 80/tcp", worker, greeting("web", db))
		env.awaitFlow("blue", "audited plain db 80/udp", worker, greeting("plain", db, "-proto", "udp"))
		env.awaitFlow("blue", "audited web api.example.test 0/lookup", worker, ask("web", "api.example.test"))
		env.awaitFlow("blue", "audited web api.example.test 80/tcp", worker, greeting("web", apiSite))
	})

	step("the suggestion allows what was observed", func(env testEnv) {
		env.awaitOutput(worker, apiSite.String(), ask("web", "api.example.test")...)
		draft := env.heddle(manager, "policy", "suggest", "blue")
		env.awaitOutput(manager, "run the command again: plain", "sh", "-c", "heddle policy suggest blue 2>&1")
		env.heddle(manager, "policy", "apply", "blue", env.policyFile(manager, draft))
		env.awaitFlow("blue", "denied db web 80/tcp", manager, greeting("db", web), "--denied")
		env.awaitFlow("blue", "denied plain db 80/tcp", worker, greeting("plain", db), "--denied")
		env.awaitFlow("blue", "allowed web db 80/tcp", worker, greeting("web", db))
		env.awaitOutput(worker, greeted, greeting("plain", db, "-proto", "udp")...)
		env.awaitOutput(worker, greeted, greeting("web", apiSite)...) // with the answer from before the rule
	})

	step("trace, metrics and follow", func(env testEnv) {
		env.must(eventually(env.t.Context(), slowTimeout, func(ctx context.Context) error {
			out, err := env.Do(ctx, manager, "trace", "web", "db", "--port", "80")
			if err == nil && !strings.Contains(out, ": from tag:web to ") {
				return fmt.Errorf("the trace does not name the rule:\n%s", out)
			}
			return err
		}))
		env.awaitOutput(worker, "policy on n1: denied: no rule allows it", "sh", "-c", "heddle trace db web --port 80 || true")
		file := filepath.Join(env.t.TempDir(), "flows")
		out, err := os.Create(file)
		env.must(err)
		defer out.Close()
		follower, err := manager.Start(lab.Command{Args: []string{"heddle", "flows", "blue", "--denied", "--follow", "--format", "json"}, Stdout: out})
		env.must(err)
		defer func() { _ = follower.Kill() }()
		env.waitFor(slowTimeout, "the denial is followed and counted", func(ctx context.Context) error {
			_ = worker.Run(ctx, greeting("web2", web)...)
			text, _ := os.ReadFile(file)
			for line := range strings.Lines(string(text)) {
				var f struct{ From, To struct{ Name, Node string } }
				if json.Unmarshal([]byte(line), &f) == nil && f.From.Name == "web2" && f.To.Node == worker.Name() &&
					env.metrics(worker)[`heddle_policy_denied_packets_total{action="dropped",network="blue"}`] > 0 {
					return nil
				}
			}
			return fmt.Errorf("got %s", text)
		})
	})

	step("an external client of a published port", func(env testEnv) {
		client := env.Host(3)
		request := probe.Args("greet", "-n", "1", "-timeout", "500ms", netip.AddrPortFrom(worker.Addr(), 8080).String())
		env.awaitFlow("blue", "denied outside web 80/tcp", client, request)
		env.awaitOutput(manager, "policy on n2: denied", "sh", "-c", fmt.Sprintf("heddle trace %s n2 --port 8080 || true", client.Addr()))
	})

	step("a node-local network", func(env testEnv) {
		h := worker
		env.heddle(h, "network", "create", "solo", "--driver", "bridge", "--scope", "node")
		env.heddle(h, "policy", "apply", "solo", env.policyFile(h, `mode = "audit"`))
		env.heddle(h, "attach", "a", "--network", "solo", "--tag", "a")
		env.heddle(h, "attach", "b", "--network", "solo", "--tag", "b")
		b := env.endpoint(h, "b").IPv4.Addr()
		ping := strings.Join(inNetns("a", probe.Args("ping", b.String())), " ")
		env.awaitOutput(h, `from = ["tag:a"] to = ["tag:b"] ports = ["icmp"]`, "sh", "-c", ping+"; heddle policy suggest solo")
		env.heddle(h, "detach", "a")
		env.heddle(h, "detach", "b")
		env.heddle(h, "network", "rm", "solo")
	})

	step("DNS rules", func(env testEnv) {
		const rule = "mode = \"enforce\"\n[[allow]]\nfrom = [\"tag:web\"]\nto = [\"dns:*.example.test\"]\nports = [\"80/tcp\"]\n"
		env.heddle(manager, "policy", "apply", "blue", env.policyFile(manager, rule))
		env.awaitOutput(worker, notGreeted, greeting("web", cdnSite)...)
		env.awaitOutput(worker, cdnSite.String(), ask("web", "www.example.test")...) // a CNAME
		env.awaitOutput(worker, greeted, greeting("web", cdnSite)...)
		env.awaitOutput(worker, apiSite6.String(), ask("web", "-tcp", "-type", "AAAA", "api.example.test")...)
		env.awaitOutput(worker, greeted, greeting("web", apiSite6)...)
		env.awaitOutput(worker, privateSite.String(), ask("web", "nas.example.test")...)
		env.awaitFlow("blue", "denied web2 outside 80/tcp", worker, greeting("web2", cdnSite)) // it has not asked
		env.awaitFlow("blue", "denied web www.example.test 80/udp", worker, greeting("web", cdnSite, "-proto", "udp"))
		env.awaitFlow("blue", "denied web nas.example.test 80/tcp", worker, greeting("web", privateSite))
		env.awaitOutput(worker, "NXDOMAIN", ask("plain", "www.example.test")...)
		env.awaitFlow("blue", "denied web other.test 0/lookup", worker, ask("web", "other.test"))
		env.awaitOutput(worker, db.String(), ask("plain", "db")...)

		env.heddle(manager, "policy", "apply", "blue", env.policyFile(manager, rule+"private = true\n"))
		env.awaitOutput(worker, greeted, greeting("web", privateSite)...)
		env.heddle(manager, "policy", "apply", "blue", env.policyFile(manager, rule))
		env.awaitOutput(worker, notGreeted, greeting("web", privateSite)...)
	})

	step("missing nodes are named", func(env testEnv) {
		env.awaitOutput(worker, "flows on n1 are missing: only managers", "sh", "-c", "heddle flows blue 2>&1")
		env.awaitOutput(worker, apiSite.String(), ask("web", "api.example.test")...)
		env.must(worker.KillDaemon())
		env.awaitOutput(manager, "flows on n2 are missing", "sh", "-c", "heddle flows blue 2>&1 >/dev/null")
		env.awaitOutput(worker, greeted, greeting("web", apiSite)...)
	})
	env.must(worker.StartDaemon())
	env.awaitFlow("blue", "denied plain web 80/tcp", worker, greeting("plain", web))
}

// Docker's resolver sends its queries from inside the container, where the policy drops them.
func TestDNSRulesInDocker(t *testing.T) {
	t.Parallel()
	needDocker(t)
	hosts := startCluster(t, cluster.Config{Managers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	h := hosts.Host(1)
	hosts.startSites(hosts.Host(2), h)
	env := hosts.startEngines([]*lab.Host{h})
	env.heddle(h, "network", "create", "blue")
	env.heddle(h, "policy", "apply", "blue", env.policyFile(h, "mode = \"enforce\"\n[[allow]]\nfrom = [\"*\"]\nto = [\"dns:api.example.test\"]\n"))
	env.awaitDockerNetworks(h, "blue")
	env.runContainer(h, "app", "blue", "--dns", hosts.Host(2).Addr().String())
	env.awaitOutput(h, "ignoring --dns", "heddle", "status")
	await := func(want, script string) {
		t.Helper()
		env.waitFor(slowTimeout, script, func(ctx context.Context) error {
			out, err := env.engines[h].Do(ctx, "exec", "app", "sh", "-c", script+" 2>&1 || true")
			if !strings.Contains(out, want) {
				return fmt.Errorf("got %q (%v), want %q", out, err, want)
			}
			return nil
		})
	}
	await("1 packets received", "ping -4 -c 1 -W 1 api.example.test")
	await("NXDOMAIN", "nslookup -type=a other.test")
	await("0 packets received", "ping -c 1 -W 1 "+cdnSite.String())

	env.sh(h, "docker network create app_default && docker network connect app_default app")
	env.awaitShell(h, "out=$(heddle status) && ! echo $out | grep 'ignoring --dns'")
	await(apiSite.String(), "nslookup -type=a api.example.test")
	await("NXDOMAIN", "nslookup -type=a other.test")
	env.docker(h, "rm", "-f", "app")
	env.docker(h, "network", "rm", "blue", "app_default")
}
