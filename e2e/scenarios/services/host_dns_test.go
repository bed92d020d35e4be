//go:build linux

package services

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

const hostNginxConfig = `daemon off; master_process off; pid /run/nginx.pid; events {}
http {
	access_log off;
	client_body_temp_path /run/nginx; proxy_temp_path /run/nginx; fastcgi_temp_path /run/nginx;
	uwsgi_temp_path /run/nginx; scgi_temp_path /run/nginx;
	%s
	server {
		listen 127.0.0.1:8080;
		location / { set $backend db.shop.heddle.internal; proxy_pass http://$backend; }
	}
}
`

// Without systemd-resolved, the lines that `attach --dns` prints work in nginx and dnsmasq. The tests
// with systemd-resolved are in e2e/vm.
func TestHostDNSWithoutResolved(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "dnsmasq", "nginx")
	env := harness.StartCluster(t, cluster.Config{Managers: 1})
	h := env.Host(1)
	start := func(args ...string) {
		p, err := h.Start(lab.Command{Args: args})
		env.Must(err)
		t.Cleanup(func() { _ = p.Kill() })
	}
	env.Heddle(h, "network", "create", "shop")
	env.Heddle(h, "attach", "db", "--network", "shop")
	env.ServeIn(h, "db")

	attach := []string{"attach", "this-host", "--network", "shop", "--host", "--dns"}
	warning := env.HeddleStderr(h, attach...)
	lines := regexp.MustCompile("`(server=.*)` .* `(resolver .*;)`").FindStringSubmatch(warning)
	if lines == nil {
		t.Fatalf("attach printed no lines for dnsmasq and nginx: %s", warning)
	}
	env.AwaitFinding(h, "host DNS", "warning", lines[1])

	env.WriteFile(h, "/run/nginx.conf", fmt.Sprintf(hostNginxConfig, lines[2]))
	start("nginx", "-e", "stderr", "-c", "/run/nginx.conf")
	env.AwaitOutput(h, "from db", probe.Args("fetch", "http://127.0.0.1:8080/")...)

	start(probe.Args("nameserver", "-at", "127.0.0.2", "-ip", "192.0.2.7")...)
	env.WriteFile(h, "/run/dnsmasq.conf", lines[1]+"\nserver=127.0.0.2\n")
	start("dnsmasq", "-k", "--pid-file", "--no-resolv", "--no-hosts", "--bind-interfaces", "--listen-address=127.0.0.1",
		"--conf-file=/run/dnsmasq.conf")
	env.WriteFile(h, "/etc/resolv.conf", "nameserver 127.0.0.1\n")
	env.AwaitOutput(h, "from db", probe.Args("fetch", "http://db.shop.heddle.internal/")...)
	env.AwaitShell(h, "getent ahostsv4 www.example.test")

	// The first forwarded query starts a probe for loops, which must not take dnsmasq for one.
	for range 3 {
		if got := env.Stdout(h, "ip netns exec db getent ahostsv4 www.example.test"); !strings.Contains(got, "192.0.2.7") {
			t.Fatalf("a workload resolved an external name to %q", got)
		}
	}
	env.AwaitFinding(h, "host DNS", "ok", "this-host.shop.heddle.internal")
	env.AwaitFinding(h, "name servers", "ok", "127.0.0.1")
	if warning := env.HeddleStderr(h, attach...); warning != "" {
		t.Errorf("attach still warns: %s", warning)
	}
}

// `policy check`, `trace` and real connections agree about an attached host.
func TestPolicyWithAttachedHost(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	manager, worker := env.Host(1), env.Host(2)
	env.Heddle(manager, "network", "create", "shop")
	db := env.Attach(manager, "db", "shop", "--tag", "db", "-p", "8080:80")
	env.ServeIn(manager, "db")
	env.Enforce(manager, "shop", "[[allow]]\nfrom = ['host', 'tag:ops']\nto = 'tag:db'\nports = '80'\n", manager)
	connect := probe.Args("fetch", "-timeout", "1s", "http://"+db.IPv4.Addr().String()+"/")
	env.Heddle(manager, "policy", "check", "host", "db:80")

	env.WaitForCachedPolicy(worker, "shop", env.Heddle(manager, "policy", "show", "shop"))
	const hint = "an attached host is a workload"
	if warning := env.HeddleStderr(worker, "attach", "me", "--network", "shop", "--host"); !strings.Contains(warning, hint) {
		t.Errorf("attach does not warn about the rule for host: %q", warning)
	}
	if err := worker.Run(t.Context(), connect...); err == nil {
		t.Error("the rule for host allows an attached host")
	}
	attached := "host attached as " + worker.Name() + "/me to " + manager.Name() + "/db:80/tcp in network shop: "
	env.AwaitOutput(manager, attached+"denied: no rule allows it; "+hint, "sh", "-c", "! heddle policy check host db:80")
	env.AwaitOutput(manager, hint, "sh", "-c", "! heddle trace "+worker.Name()+" db --port 80")

	// A published port sees it as a node, and its other traffic does not pass through the network.
	env.AwaitOutput(worker, "from db", probe.Args("fetch", "http://"+manager.Addr().String()+":8080/")...)
	env.Serve(manager)
	env.AwaitOutput(worker, "from outside", probe.Args("fetch", "http://"+manager.Addr().String()+"/")...)
	env.Heddle(manager, "policy", "check", "me", manager.Addr().String()+":80")
	env.HeddleFails(manager, 1, []string{"by its own routes"}, "trace", "me", manager.Addr().String())

	env.Heddle(worker, "detach", "me")
	env.Heddle(worker, "attach", "me", "--network", "shop", "--host", "--tag", "ops")
	env.AwaitOutput(worker, "from db", connect...)
	env.WaitFor(testenv.Timeout, "policy check allows the tagged host", func(ctx context.Context) error {
		out, err := env.Do(ctx, manager, "policy", "check", "host", "db:80")
		if err == nil && !strings.Contains(out, attached+"allowed by rule 1") {
			err = fmt.Errorf("got %q", out)
		}
		return err
	})
	env.Heddle(manager, "trace", "host", "db", "--port", "80")
}
