//go:build linux

package services

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Published ports are reachable from other hosts, from the host itself and from workloads on any
// network. The error for a port conflict names the port's current owner.
func TestPublishedPorts(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	m, a := env.Host(1), env.Host(2)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	env.Heddle(a, "join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "worker", "-q"))
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Heddle(m, "network", "create", "other", "--ipv6")
	env.Heddle(m, "network", "create", "closed", "--internal")

	output := env.Heddle(a, "attach", "web", "--network", "net", "-p", "8080:80", "-p", "9000-9002:80-82", "-p", a.Addr().String()+":8443:80", "-p", "80",
		"-p", "0.0.0.0:8090:80, [::]:8091:80", "-p", "40000-49999:80-10079")
	if !strings.Contains(output, "30000") {
		t.Errorf("attach did not print the allocated port: %q", output)
	}
	if output := env.Heddle(a, "endpoint", "ls", "--filter", "name=web"); !strings.Contains(output, "30000->80/tcp") {
		t.Errorf("endpoint ls does not show the published port:\n%s", output)
	}
	env.ServeIn(a, "web")
	env.Attach(a, "beside", "net")
	env.Attach(a, "stranger", "other")
	env.Attach(m, "far", "other")
	v4, v6 := a.Addr().String(), "["+a.Addr6().String()+"]"
	for _, tt := range []struct {
		from     *lab.Host
		workload string
		at       string
		source   string
	}{
		{m, "", v4 + ":8080", m.Addr().String()},
		{m, "", v6 + ":8080", m.Addr6().String()},
		{m, "", v4 + ":9000", m.Addr().String()},
		{m, "", v4 + ":8443", m.Addr().String()},
		{m, "", v4 + ":30000", m.Addr().String()},
		{m, "", v4 + ":8090", m.Addr().String()},
		{m, "", v6 + ":8091", m.Addr6().String()},
		{m, "", v4 + ":40000", m.Addr().String()},
		{a, "", v4 + ":8080", v4},
		{a, "", v6 + ":8080", a.Addr6().String()},
		{a, "", "127.0.0.1:8080", ""},
		{a, "", "[::1]:8080", ""},
		{a, "beside", v4 + ":8080", ""},
		{a, "beside", v6 + ":8080", ""},
		{a, "stranger", v4 + ":8080", ""},
		{a, "stranger", v6 + ":8080", ""},
		{a, "web", v4 + ":8080", ""},
		{m, "far", v4 + ":8080", m.Addr().String()},
	} {
		env.CheckHTTPResponse(tt.from, tt.workload, tt.at, "web", tt.source)
	}
	for _, at := range []string{v4 + ":80", v4 + ":9003", v6 + ":8443", v6 + ":8090", v4 + ":8091", v4 + ":40001"} {
		if output, err := env.HTTPGet(m, "", at); err == nil {
			t.Errorf("http://%s should be closed, but responded %q", at, output)
		}
	}

	env.Heddle(m, "network", "create", "lan", "--subnet", netip.PrefixFrom(a.Addr(), 24).Masked().String()) // overlaps the underlay
	env.Heddle(a, "attach", "inside", "--network", "lan", "-p", "8190:80")
	env.ServeIn(a, "inside")
	env.CheckHTTPResponse(m, "", v4+":8190", "inside", "")
	env.CheckHTTPResponse(a, "", v4+":8190", "inside", "")

	checkPortsBehindForwardDrop(env, a, m)
	env.Serve(a) // a host process on port 80
	env.HeddleFails(a, 1, []string{"port 8080/tcp", "workload web"}, "attach", "db", "--network", "net", "-p", "8080:80")
	env.HeddleFails(a, 1, []string{"port 80/tcp", "in use by process", "PID"}, "attach", "db", "--network", "net", "-p", "80:80")
	env.HeddleFails(a, 1, []string{"closed", "internal"}, "attach", "db", "--network", "closed", "-p", "8081:80")
	env.Heddle(a, "detach", "web")
	if output, err := env.HTTPGet(m, "", v4+":8080"); err == nil {
		t.Errorf("the port still responds after detach: %q", output)
	}
}

// checkPortsBehindForwardDrop sets the host's FORWARD policy to DROP. Published ports work if the
// firewall has a DOCKER-USER chain; otherwise status prints the command that allows them.
func checkPortsBehindForwardDrop(env harness.Env, h, client *lab.Host) {
	env.T.Helper()
	env.Sh(h, "iptables-nft -P FORWARD DROP && ip6tables-nft -P FORWARD DROP")
	at := h.Addr().String() + ":8080"
	if output, err := env.HTTPGet(client, "", at); err == nil {
		env.T.Errorf("the firewall did not block %q, so the test proves nothing", output)
	}
	if output := env.Heddle(h, "status", "--format", "{{.Problems}}"); !strings.Contains(output, "iptables -A FORWARD -o hd-+ -j ACCEPT") {
		env.T.Errorf("status does not suggest a firewall rule: %q", output)
	}
	env.Sh(h, "for t in iptables-nft ip6tables-nft; do $t -N DOCKER-USER; $t -I FORWARD -j DOCKER-USER; done")
	env.WaitFor(testenv.Timeout, "published ports through Docker's chain", func(context.Context) error {
		_, err := env.HTTPGet(client, "", at)
		return err
	})
	env.CheckHTTPResponse(client, "", "["+h.Addr6().String()+"]:8080", "web", client.Addr6().String())
}

// An ingress port is open on every node, even those without backends, and a host-mode port only on
// nodes with a backend. Flushed rules are restored, and a daemon restart changes none.
//
//heddle:tier core
func TestIngress(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{IPv6: true}})
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	token := env.Heddle(m, "token", "create", "worker", "-q")
	env.Heddle(a, "join", m.Addr().String(), "--token", token)
	env.Heddle(b, "join", m.Addr().String(), "--token", token)
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Heddle(m, "service", "create", "-q", "shop", "--network", "net", "--publish", "8080:80", "--publish", "published=8081,target=80,mode=host")
	env.Attach(m, "web1", "net", "--service", "shop")
	env.Attach(a, "web2", "net", "--service", "shop")
	env.Attach(a, "client", "net")
	env.ServeIn(m, "web1")
	env.ServeIn(a, "web2")
	env.Sh(b, "ip netns add box") // a namespace that heddle does not own

	awaitBothBackends := func(from *lab.Host, workload, at string) {
		t.Helper()
		env.WaitFor(testenv.Timeout, "both backends at "+at, func(context.Context) error {
			seen := map[string]bool{}
			for range 30 {
				output, err := env.HTTPGet(from, workload, at)
				if err != nil {
					return err
				}
				seen[strings.Split(output, ",")[0]] = true
				if seen["from web1"] && seen["from web2"] {
					return nil
				}
			}
			return fmt.Errorf("only %v", seen)
		})
	}
	awaitBothBackends(a, "", b.Addr().String()+":8080") // b has no workload in the network
	awaitBothBackends(a, "", "["+b.Addr6().String()+"]:8080")
	awaitBothBackends(b, "", "127.0.0.1:8080")
	awaitBothBackends(b, "", a.Addr().String()+":8080")
	awaitBothBackends(a, "client", a.Addr().String()+":8080")
	env.CheckHTTPResponse(b, "", a.Addr().String()+":8081", "web2", b.Addr().String())
	env.CheckHTTPResponse(b, "", m.Addr().String()+":8081", "web1", b.Addr().String())
	if output, err := env.HTTPGet(a, "", b.Addr().String()+":8081"); err == nil {
		t.Errorf("a host-mode port responds on a node without a backend: %q", output)
	}

	rules := func() string {
		t.Helper()
		out, err := b.Output(t.Context(), "sh", "-c", "nft -a list ruleset; for n in /run/netns/heddle-*; do nsenter --net=$n nft -a list ruleset; done")
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	before := rules()
	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	awaitBothBackends(a, "", b.Addr().String()+":8080")
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	for range 20 {
		if _, err := env.HTTPGet(a, "", b.Addr().String()+":8080"); err != nil {
			t.Error("after a restart:", err)
		}
	}
	if after := rules(); after != before {
		t.Errorf("a restart changed the rules from\n%s\nto\n%s", before, after)
	}

	env.Sh(b, "nft flush ruleset; for n in /run/netns/heddle-*; do nsenter --net=$n nft flush ruleset; done")
	env.WaitFor(testenv.Timeout, "the flushed rules are restored", func(context.Context) error {
		_, err := env.HTTPGet(a, "", b.Addr().String()+":8080")
		return err
	})

	// Move the service, with its published ports, to another network.
	env.Heddle(m, "network", "create", "green", "--ipv6")
	env.Heddle(m, "service", "update", "shop", "--network-add", "green")
	env.Heddle(m, "network", "connect", "green", "web1", "--service", "shop")
	env.Heddle(a, "network", "connect", "green", "web2", "--service", "shop")
	env.AwaitBackendState(b, "green/shop", "n1", "web1", "used", "")
	env.AwaitBackendState(b, "green/shop", "n2", "web2", "used", "")
	env.Heddle(m, "service", "update", "shop", "--network-rm", "net")
	awaitBothBackends(a, "", b.Addr().String()+":8080")
	if s := env.InspectService(m, "shop"); s.Network != "green" || len(s.Publish) != 2 {
		t.Errorf("after the move, the service is %+v", s)
	}

	env.Heddle(m, "detach", "web1")
	for range 10 {
		env.CheckHTTPResponse(b, "", m.Addr().String()+":8080", "web2", "")
	}
	env.Heddle(m, "service", "update", "shop", "--publish-rm", "8080")
	env.WaitFor(testenv.Timeout, "the port is closed", func(context.Context) error {
		if output, err := env.HTTPGet(a, "", b.Addr().String()+":8080"); err == nil {
			return errors.New(output)
		}
		return nil
	})
	env.WaitFor(testenv.Timeout, "the network is removed from a node that no longer needs it", func(ctx context.Context) error {
		out, err := b.Output(ctx, "sh", "-c", "ls /run/netns | grep heddle-; ip -br link | grep hd-; nft list tables")
		if err == nil && strings.TrimSpace(out) != "" {
			err = errors.New(out)
		}
		return err
	})

	env.WaitFor(testenv.Timeout, "the node releases its lease after the port moved", func(ctx context.Context) error {
		in, err := env.Do(ctx, m, "network", "inspect", "net", "--format", "{{range .Participants}}{{.Name}} {{end}}")
		if err == nil && (strings.Contains(in, b.Name()) || !strings.Contains(in, a.Name())) {
			err = fmt.Errorf("the participants are %q", in)
		}
		return err
	})

	env.Heddle(m, "network", "create", "sealed", "--encrypted", "--ipv6")
	checkIngress(env, m, a, b, "net")
	env.Heddle(m, "service", "rm", "net/asked")
	checkIngress(env, m, a, b, "sealed")

	env.Serve(b) // a host process takes over port 80
	for at, from := range map[string]*lab.Host{b.Addr().String(): m, "127.0.0.1": b} {
		env.WaitFor(testenv.Timeout, "the host process responds at "+at, func(context.Context) error {
			output, err := env.HTTPGet(from, "", at)
			if err == nil && !strings.HasPrefix(output, "from outside") {
				err = errors.New(output)
			}
			return err
		})
	}
	env.AwaitFinding(b, "published ports", "warning", "port 80/tcp of service asked in network sealed is in use by ")
	env.Heddle(m, "service", "rm", "sealed/asked")
	output, err := m.Output(t.Context(), "sh", "-c", "heddle service create late --network net --publish 80:8080 2>&1")
	if err != nil || !regexp.MustCompile(`warning: port 80/tcp remains in use by \S+ \(PID \d+\) on node `+b.Name()).MatchString(output) {
		t.Errorf("service create printed %q, %v; want a warning about the port", output, err)
	}
}

// checkIngress publishes a service in a network and checks that its backend is reachable through a
// node without workloads, over TCP and UDP, and IPv4 and IPv6.
func checkIngress(env harness.Env, from, backend, at *lab.Host, network string) {
	env.T.Helper()
	env.Heddle(from, "service", "create", "-q", "asked", "--network", network, "--publish", "80:8080", "--publish", "80:8080/udp")
	by := "far-" + network
	env.Attach(backend, by, network, "--service", "asked")
	env.StartInWorkload(backend, by, probe.Args("answer", "-name", by)...)
	for _, addr := range []netip.Addr{at.Addr(), at.Addr6()} {
		for _, proto := range []string{"tcp", "udp"} {
			env.WaitFor(testenv.Timeout, fmt.Sprintf("%s in %s over %s", addr, network, proto), func(context.Context) error {
				if got := env.Greet(from, harness.OnHost, addr, "-n", "20", "-timeout", "500ms", "-proto", proto); got.By[by] != 20 {
					return fmt.Errorf("got %+v", got)
				}
				return nil
			})
		}
	}
}
