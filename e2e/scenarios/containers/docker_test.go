//go:build linux

package containers

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/overlay"
)

// startDockerCluster returns a cluster of one manager and two workers. The workers run dockerd.
func startDockerCluster(t *testing.T, options ...string) harness.DockerEnv {
	t.Helper()
	harness.NeedDocker(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{IPv6: true}})
	return env.StartEngines(env.Workers(), options...)
}

// awaitResolves waits until a name resolves to want in a container.
func awaitResolves(env harness.DockerEnv, h *lab.Host, container, name string, want netip.Addr) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, container+" resolves "+name, func(ctx context.Context) error {
		out, err := env.Engines[h].Do(ctx, "exec", container, "nslookup", "-type=a", name)
		if err == nil && !strings.Contains(out, "Address: "+want.String()) {
			err = errors.New(out)
		}
		return err
	})
}

//heddle:tier ci engines
func TestDockerContainers(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t, "--exec-root=/run/snap.docker")
	a, b := env.Host(3), env.Host(2)
	env.CreateSharedNetwork("app", "--ipv6")
	env.CreateSharedNetwork("walled", "--internal")
	subtestEnv := func(t *testing.T) harness.DockerEnv { env := env; env.T = t; return env }

	t.Run("first packets pass", func(t *testing.T) {
		env := subtestEnv(t)
		addr := env.RunContainer(a, "web", "app")
		awaitResolves(env, a, "web", "web", addr)
		for range 2 {
			env.Docker(b, "run", "--rm", "--network", "app", dockerd.Busybox, "sh", "-c", "nslookup -type=a web | grep 'Address: "+addr.String()+"' && ping -c 1 -W 1 "+addr.String())
		}
		if links := env.Docker(a, "exec", "web", "ip", "-o", "link"); strings.Count(links, "\n") != 1 {
			t.Errorf("the container has interfaces other than lo and eth0:\n%s", links)
		}
	})
	t.Run("DNS", func(t *testing.T) {
		env := subtestEnv(t)
		for _, network := range []string{"app", "walled"} {
			far, near, querier := network+"-far", network+"-near", network+"-asks"
			addr := env.RunContainer(a, far, network)
			next := env.RunContainer(b, near, network)
			env.RunContainer(b, querier, network)
			awaitResolves(env, b, querier, far, addr)
			awaitResolves(env, b, querier, near, next)
		}
		long, dotted := strings.Repeat("long-", 14)+"web", "kafka-0.kafka-headless.production-eu-west-1.svc.cluster.example.com"
		addr := env.RunContainer(a, long, "app", "--network-alias", dotted)
		awaitResolves(env, b, "app-asks", overlay.ShortName(long), addr)
		awaitResolves(env, b, "app-asks", dotted, addr)
		if output := env.Heddle(a, "status"); !strings.Contains(output, "as "+overlay.ShortName(long)+", not as "+long) {
			t.Errorf("status does not report the shortened name: %s", output)
		}
		m := env.Host(1)
		server, err := m.Start(lab.Command{Args: probe.Args("nameserver", "-at", m.Addr().String())})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = server.Kill() }()
		env.RunContainer(b, "elsewhere", "app", "--dns", m.Addr().String())
		awaitResolves(env, b, "elsewhere", "out.example", netip.MustParseAddr("192.0.2.53"))
		env.Sh(b, "cp /etc/resolv.conf /run/resolv.conf.before; printf 'search corp.example\\nnameserver "+m.Addr().String()+"\\n' > /etc/resolv.conf")
		defer func() { env.Sh(b, "cp /run/resolv.conf.before /etc/resolv.conf") }()
		env.RunContainer(b, "searches", "app")
		env.Docker(b, "exec", "searches", "sh", "-c", "ping -c 1 -W 1 db1 | grep 192.0.2.53") // uses the host's search domain
	})
	t.Run("published ports", func(t *testing.T) {
		env := subtestEnv(t)
		env.CreateSharedNetwork("four") // without IPv6
		env.RunContainer(a, "copied", "four", "-p", "[::]:8181:80", "-p", "8182:80", "-p", "3868:3868/sctp", "-p", "40000-40999:40000-40999/udp")
		if output := env.Heddle(a, "endpoint", "ls", "--filter", "name=copied"); !strings.Contains(output, "3868->3868/sctp") || !strings.Contains(output, "40000-40999->40000-40999/udp") {
			t.Errorf("endpoint ls does not show the container's ports:\n%s", output)
		}
		env.RunContainer(a, "served", "app", "-p", "8080:80")
		c, err := env.Engines[a].Container(t.Context(), "served")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := a.Start(lab.Command{Args: append([]string{"nsenter", "--net=" + c.NetworkSettings.SandboxKey}, probe.Args("serve")...)}); err != nil {
			t.Fatal(err)
		}
		for _, path := range []struct{ client, host netip.Addr }{{env.Host(1).Addr(), a.Addr()}, {env.Host(1).Addr6(), a.Addr6()}} {
			env.WaitFor(harness.SlowTimeout, "the published port responds at "+path.host.String(), func(ctx context.Context) error {
				out, err := env.Host(1).Output(ctx, probe.Args("fetch", "-timeout", "1s", "http://"+netip.AddrPortFrom(path.host, 8080).String())...)
				if err == nil && !strings.Contains(out, "asked by "+path.client.String()+"\n") {
					err = errors.New(out)
				}
				return err
			})
		}
		if _, err := env.Engines[a].Do(t.Context(), "run", "--rm", "--network", "app", "-p", "8080:80", dockerd.Busybox, "true"); err == nil || !strings.Contains(fmt.Sprint(err), "host port 8080/tcp is in use by workload") {
			t.Errorf("a port was published twice: %v", err)
		}
		env.Docker(a, "rm", "-f", "served")
		env.Docker(a, "run", "--rm", "--network", "app", "-p", "8080:80", dockerd.Busybox, "true")
	})
	t.Run("services", func(t *testing.T) {
		env := subtestEnv(t)
		env.Heddle(env.Host(1), "service", "create", "shop", "--network", "app", "--port", "80")
		for _, h := range env.Workers() {
			env.Docker(h, "run", "-d", "--name", "shop", "--network", "app", "--label", "heddle.service=shop", dockerd.Busybox, "httpd", "-f", "-p", "80", "-h", "/bin")
		}
		var rows []cluster.Service
		env.HeddleJSON(env.Host(1), &rows, "service", "ls", "--format", "json")
		vip := rows[0].VIPs[0]
		awaitResolves(env, b, "app-near", "shop", vip)
		fetchCmd := []string{"sh", "-c", "echo GET /busybox | nc -w 1 " + vip.String() + " 80 | grep -q HTTP"}
		env.WaitFor(harness.SlowTimeout, "the service's virtual IP responds", func(ctx context.Context) error {
			_, err := env.Engines[b].Do(ctx, append([]string{"exec", "app-near"}, fetchCmd...)...)
			return err
		})
		for range 2 { // must also work immediately after a container starts
			env.Docker(b, append([]string{"run", "--rm", "--network", "app", dockerd.Busybox}, fetchCmd...)...)
		}
	})
	t.Run("several networks", func(t *testing.T) {
		env := subtestEnv(t)
		env.Docker(b, "network", "connect", "walled", "app-near")
		env.Docker(b, "exec", "app-near", "ping", "-c", "1", "-W", "1", env.ContainerAddr(a, "walled-far", "walled").String())
		env.Docker(b, "network", "disconnect", "walled", "app-near")
		env.Docker(b, "exec", "app-near", "ping", "-c", "1", "-W", "1", env.ContainerAddr(a, "web", "app").String())
	})
	t.Run("doctor finds nothing", func(t *testing.T) {
		env := subtestEnv(t)
		env.StartResolvers(b) // not a, which warns about the long name
		env.AwaitHealthy(b, "with Docker")
	})
	t.Run("macvlan without --ipam-driver", func(t *testing.T) {
		_, err := env.Engines[a].Do(t.Context(), "network", "create", "-d", "heddle", "-o", "driver=macvlan", "bad")
		if err == nil || !strings.Contains(err.Error(), "add --ipam-driver heddle") {
			t.Errorf("got %v, want a hint to add --ipam-driver", err)
		}
	})
}

// dockerd and the daemon are killed in every order. Traffic stops only if Docker itself stops the
// container.
//
//heddle:tier ci engines
func TestDockerRestarts(t *testing.T) {
	harness.Parallel(t)
	env := startDockerCluster(t, "--live-restore", "--exec-root=/run/snap.docker")
	a, b := env.Host(2), env.Host(3)
	env.CreateSharedNetwork("app")
	addr := env.RunContainer(a, "lives", "app")
	env.Heddle(env.Host(1), "attach", "watcher", "--network", "app")
	stopPing := env.StartPing(env.Host(1), "watcher", addr)
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	engine := env.Engines[a]
	must(a.KillDaemon(), a.StartDaemon())
	must(engine.Kill(), engine.Start(t.Context()))
	must(engine.Kill(), a.KillDaemon(), a.StartDaemon(), engine.Start(t.Context()))
	must(engine.Kill(), a.KillDaemon())
	started := make(chan error, 1)
	go func() { started <- engine.Start(t.Context()) }()
	must(a.StartDaemon(), <-started)
	stopPing()
	if now := env.ContainerAddr(a, "lives", "app"); now != addr {
		t.Errorf("the container's address changed from %s to %s", addr, now)
	}
	next := env.RunContainer(b, "new", "app")
	env.Docker(a, "exec", "lives", "ping", "-c", "1", "-W", "1", next.String())
	awaitResolves(env, a, "lives", "new", next)

	// Without --live-restore, the engine stops its containers and restarts those with a restart
	// policy.
	other, restartedAddr := env.Engines[b], env.RunContainer(b, "comes", "app", "--restart", "always")
	env.Docker(b, "rm", "-f", "new")
	for _, before := range []func(){
		func() { must(other.Kill()) },
		func() { must(other.Kill(), b.KillDaemon(), b.StartDaemon()) },
		func() {
			must(b.KillDaemon(), other.Halt(t.Context()))
			env.SimulateReboot(b)
			must(b.StartDaemon())
		},
	} {
		before()
		must(other.Start(t.Context()))
		env.WaitFor(20*time.Second, "the container restarts with the same address", func(ctx context.Context) error {
			c, err := other.Container(ctx, "comes")
			if now := c.NetworkSettings.Networks["app"].IPAddress; err == nil && (c.State.Status != "running" || now != restartedAddr) {
				err = fmt.Errorf("the container is %s with address %s; want running with %s", c.State.Status, now, restartedAddr)
			}
			return err
		})
		env.Docker(b, "exec", "comes", "ping", "-c", "1", "-W", "1", addr.String())
		if all := env.Heddle(b, "endpoint", "ls", "--local", "-q"); strings.Contains(all, "\n") {
			t.Errorf("endpoints are left behind: %s", all)
		}
	}

	// The endpoint of a container that is removed while the daemon and the managers are down is
	// released.
	must(env.Host(1).KillDaemon(), a.KillDaemon())
	removed := make(chan error, 1)
	go func() { _, err := engine.Do(t.Context(), "rm", "-f", "lives"); removed <- err }()
	must(a.StartDaemon(), <-removed)
	env.WaitFor(harness.SlowTimeout, "the removed container's endpoint is released", func(context.Context) error {
		if out := env.Heddle(a, "endpoint", "ls", "--local", "-q"); out != "" {
			return errors.New(out)
		}
		return nil
	})
	must(env.Host(1).StartDaemon())
}
