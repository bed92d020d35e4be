//go:build linux

package security

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// These are found in the output of a greeting.
const (
	greeted    = `"Errors":null`
	notGreeted = "i/o timeout"
)

// The path from an open network through audit and suggest to an enforced policy with DNS names.
func TestFlowsAndDNSRules(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	manager, worker := env.Host(1), env.Host(2)
	env.StartSites(env.Host(3), manager, worker)
	env.Heddle(manager, "network", "create", "blue", "--subnet", "10.81.0.0/24", "--subnet", "fd00:81::/64")
	db := env.Attach(manager, "db", "blue", "--tag", "db").IPv4.Addr()
	web := env.Attach(worker, "web", "blue", "--tag", "web", "--publish", "8080:80").IPv4.Addr()
	env.Attach(worker, "web2", "blue", "--tag", "web")
	env.Attach(worker, "plain", "blue")
	env.StartServer(manager, harness.InNetns("db", probe.Args("answer", "-name", "db", "-port", "80")))
	env.StartServer(worker, harness.InNetns("web", probe.Args("answer", "-name", "web", "-port", "80")))
	env.AwaitOutput(worker, greeted, harness.Greeting("web", db)...)
	env.AwaitOutput(manager, greeted, harness.Greeting("db", web)...)
	ask := func(workload string, args ...string) []string {
		return harness.InNetns(workload, probe.Args("ask", args...))
	}
	step := func(name string, run func(env harness.Env)) {
		if !t.Run(name, func(t *testing.T) { run(env.InSubtest(t)) }) {
			t.FailNow()
		}
	}

	step("a dry run lists an idle connection", func(env harness.Env) {
		env.HeddleFails(manager, 1, []string{"no policy", "audit"}, "flows", "blue")
		stop := env.StartGreeting(worker, "web", db, "-keep", "-every", "1h", "-timeout", "30s")
		defer stop(0)
		file := env.PolicyFile(manager, `mode = "enforce"`)
		env.AwaitOutput(manager, fmt.Sprintf("web (%s) db (%s) 80/tcp 1 connection", web, db), "heddle", "policy", "apply", "blue", file, "--dry-run")
	})

	step("audit", func(env harness.Env) {
		env.Heddle(manager, "policy", "apply", "blue", env.PolicyFile(manager, `mode = "audit"`))
		env.AwaitFlow("blue", "audited web db 80/tcp", worker, harness.Greeting("web", db))
		env.AwaitFlow("blue", "audited plain db 80/udp", worker, harness.Greeting("plain", db, "-proto", "udp"))
		env.AwaitFlow("blue", "audited web api.example.test 0/lookup", worker, ask("web", "api.example.test"))
		env.AwaitFlow("blue", "audited web api.example.test 80/tcp", worker, harness.Greeting("web", harness.APISite))
	})

	step("the suggestion allows what was observed", func(env harness.Env) {
		env.AwaitOutput(worker, harness.APISite.String(), ask("web", "api.example.test")...)
		draft := env.Heddle(manager, "policy", "suggest", "blue")
		env.AwaitOutput(manager, "run the command again: plain", "sh", "-c", "heddle policy suggest blue 2>&1")
		env.Heddle(manager, "policy", "apply", "blue", env.PolicyFile(manager, draft))
		env.AwaitFlow("blue", "denied db web 80/tcp", manager, harness.Greeting("db", web), "--denied")
		env.AwaitFlow("blue", "denied plain db 80/tcp", worker, harness.Greeting("plain", db), "--denied")
		env.AwaitFlow("blue", "allowed web db 80/tcp", worker, harness.Greeting("web", db))
		env.AwaitOutput(worker, greeted, harness.Greeting("plain", db, "-proto", "udp")...)
		env.AwaitOutput(worker, greeted, harness.Greeting("web", harness.APISite)...) // with the answer from before the rule
	})

	step("trace, metrics and follow", func(env harness.Env) {
		env.Must(harness.Eventually(env.T.Context(), harness.SlowTimeout, func(ctx context.Context) error {
			out, err := env.Do(ctx, manager, "trace", "web", "db", "--port", "80")
			if err == nil && !strings.Contains(out, ": from tag:web to ") {
				return fmt.Errorf("the trace does not name the rule:\n%s", out)
			}
			return err
		}))
		env.AwaitOutput(worker, "policy on n1: denied: no rule allows it", "sh", "-c", "heddle trace db web --port 80 || true")
		file := filepath.Join(env.T.TempDir(), "flows")
		out, err := os.Create(file)
		env.Must(err)
		defer out.Close()
		follower, err := manager.Start(lab.Command{Args: []string{"heddle", "flows", "blue", "--denied", "--follow", "--format", "json"}, Stdout: out})
		env.Must(err)
		defer func() { _ = follower.Kill() }()
		env.WaitFor(harness.SlowTimeout, "the denial is followed and counted", func(ctx context.Context) error {
			_ = worker.Run(ctx, harness.Greeting("web2", web)...)
			text, _ := os.ReadFile(file)
			for line := range strings.Lines(string(text)) {
				var f struct{ From, To struct{ Name, Node string } }
				if json.Unmarshal([]byte(line), &f) == nil && f.From.Name == "web2" && f.To.Node == worker.Name() &&
					env.Metrics(worker)[`heddle_policy_denied_packets_total{action="dropped",network="blue"}`] > 0 {
					return nil
				}
			}
			return fmt.Errorf("got %s", text)
		})
	})

	step("an external client of a published port", func(env harness.Env) {
		client := env.Host(3)
		request := probe.Args("greet", "-n", "1", "-timeout", "500ms", netip.AddrPortFrom(worker.Addr(), 8080).String())
		env.AwaitFlow("blue", "denied outside web 80/tcp", client, request)
		env.AwaitOutput(manager, "policy on n2: denied", "sh", "-c", fmt.Sprintf("heddle trace %s n2 --port 8080 || true", client.Addr()))
	})

	step("a node-local network", func(env harness.Env) {
		h := worker
		env.Heddle(h, "network", "create", "solo", "--driver", "bridge", "--scope", "node")
		env.Heddle(h, "policy", "apply", "solo", env.PolicyFile(h, `mode = "audit"`))
		env.Heddle(h, "attach", "a", "--network", "solo", "--tag", "a")
		env.Heddle(h, "attach", "b", "--network", "solo", "--tag", "b")
		b := env.Endpoint(h, "b").IPv4.Addr()
		ping := strings.Join(harness.InNetns("a", probe.Args("ping", b.String())), " ")
		env.AwaitOutput(h, `from = ["tag:a"] to = ["tag:b"] ports = ["icmp"]`, "sh", "-c", ping+"; heddle policy suggest solo")
		env.Heddle(h, "detach", "a")
		env.Heddle(h, "detach", "b")
		env.Heddle(h, "network", "rm", "solo")
	})

	step("DNS rules", func(env harness.Env) {
		const rule = "mode = \"enforce\"\n[[allow]]\nfrom = [\"tag:web\"]\nto = [\"dns:*.example.test\"]\nports = [\"80/tcp\"]\n"
		env.Heddle(manager, "policy", "apply", "blue", env.PolicyFile(manager, rule))
		env.AwaitOutput(worker, notGreeted, harness.Greeting("web", harness.CDNSite)...)
		env.AwaitOutput(worker, harness.CDNSite.String(), ask("web", "www.example.test")...) // a CNAME
		env.AwaitOutput(worker, greeted, harness.Greeting("web", harness.CDNSite)...)
		env.AwaitOutput(worker, harness.APISite6.String(), ask("web", "-tcp", "-type", "AAAA", "api.example.test")...)
		env.AwaitOutput(worker, greeted, harness.Greeting("web", harness.APISite6)...)
		env.AwaitOutput(worker, harness.PrivateSite.String(), ask("web", "nas.example.test")...)
		env.AwaitFlow("blue", "denied web2 outside 80/tcp", worker, harness.Greeting("web2", harness.CDNSite)) // it has not asked
		env.AwaitFlow("blue", "denied web www.example.test 80/udp", worker, harness.Greeting("web", harness.CDNSite, "-proto", "udp"))
		env.AwaitFlow("blue", "denied web nas.example.test 80/tcp", worker, harness.Greeting("web", harness.PrivateSite))
		env.AwaitOutput(worker, "NXDOMAIN", ask("plain", "www.example.test")...)
		env.AwaitFlow("blue", "denied web other.test 0/lookup", worker, ask("web", "other.test"))
		env.AwaitOutput(worker, db.String(), ask("plain", "db")...)

		env.Heddle(manager, "policy", "apply", "blue", env.PolicyFile(manager, rule+"private = true\n"))
		env.AwaitOutput(worker, greeted, harness.Greeting("web", harness.PrivateSite)...)
		env.Heddle(manager, "policy", "apply", "blue", env.PolicyFile(manager, rule))
		env.AwaitOutput(worker, notGreeted, harness.Greeting("web", harness.PrivateSite)...)
	})

	step("missing nodes are named", func(env harness.Env) {
		env.AwaitOutput(worker, "flows on n1 are missing: only managers", "sh", "-c", "heddle flows blue 2>&1")
		env.AwaitOutput(worker, harness.APISite.String(), ask("web", "api.example.test")...)
		env.Must(worker.KillDaemon())
		env.AwaitOutput(manager, "flows on n2 are missing", "sh", "-c", "heddle flows blue 2>&1 >/dev/null")
		env.AwaitOutput(worker, greeted, harness.Greeting("web", harness.APISite)...)
	})
	env.Must(worker.StartDaemon())
	env.AwaitFlow("blue", "denied plain web 80/tcp", worker, harness.Greeting("plain", web))
}

// Docker's resolver sends its queries from inside the container, where the policy drops them.
func TestDNSRulesInDocker(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	hosts := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1, Lab: lab.Config{IPv6: true}})
	h := hosts.Host(1)
	hosts.StartSites(hosts.Host(2), h)
	env := hosts.StartEngines([]*lab.Host{h})
	env.Heddle(h, "network", "create", "blue")
	env.Heddle(h, "policy", "apply", "blue", env.PolicyFile(h, "mode = \"enforce\"\n[[allow]]\nfrom = [\"*\"]\nto = [\"dns:api.example.test\"]\n"))
	env.AwaitDockerNetworks(h, "blue")
	env.RunContainer(h, "app", "blue", "--dns", hosts.Host(2).Addr().String())
	env.AwaitOutput(h, "ignoring --dns", "heddle", "status")
	await := func(want, script string) {
		t.Helper()
		env.WaitFor(harness.SlowTimeout, script, func(ctx context.Context) error {
			out, err := env.Engines[h].Do(ctx, "exec", "app", "sh", "-c", script+" 2>&1 || true")
			if !strings.Contains(out, want) {
				return fmt.Errorf("got %q (%v), want %q", out, err, want)
			}
			return nil
		})
	}
	await("1 packets received", "ping -4 -c 1 -W 1 api.example.test")
	await("NXDOMAIN", "nslookup -type=a other.test")
	await("0 packets received", "ping -c 1 -W 1 "+harness.CDNSite.String())

	env.Sh(h, "docker network create app_default && docker network connect app_default app")
	env.AwaitShell(h, "out=$(heddle status) && ! echo $out | grep 'ignoring --dns'")
	await(harness.APISite.String(), "nslookup -type=a api.example.test")
	await("NXDOMAIN", "nslookup -type=a other.test")
	env.Docker(h, "rm", "-f", "app")
	env.Docker(h, "network", "rm", "blue", "app_default")
}
