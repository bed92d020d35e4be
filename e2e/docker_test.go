//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/overlay"
)

// dockerEnv is a testEnv with Docker engines on some of its hosts.
type dockerEnv struct {
	testEnv
	engines map[*lab.Host]*dockerd.Engine
}

// startDockerCluster returns a cluster of one manager and two workers. The workers run dockerd.
func startDockerCluster(t *testing.T, options ...string) dockerEnv {
	t.Helper()
	needDocker(t)
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{IPv6: true}})
	return env.startEngines(env.Workers(), options...)
}

// startEngines starts dockerd on hosts. The options apply only to the first host.
func (env testEnv) startEngines(hosts []*lab.Host, options ...string) dockerEnv {
	env.t.Helper()
	return env.startEnginesWith(hosts, func(h *lab.Host) *dockerd.Engine {
		if h != hosts[0] {
			return dockerd.New(h)
		}
		return dockerd.New(h, options...)
	})
}

// needDocker skips the test unless Docker is installed.
func needDocker(t *testing.T) {
	t.Helper()
	if err := dockerd.Missing(); err != nil {
		t.Skip(err)
	}
}

// startEnginesWith starts the engine that newEngine returns for each host.
func (env testEnv) startEnginesWith(hosts []*lab.Host, newEngine func(*lab.Host) *dockerd.Engine) dockerEnv {
	env.t.Helper()
	needDocker(env.t)
	d := dockerEnv{env, map[*lab.Host]*dockerd.Engine{}}
	g, ctx := errgroup.WithContext(env.t.Context())
	for _, h := range hosts {
		e := newEngine(h)
		d.engines[h] = e
		env.markModified(h)
		env.t.Cleanup(func() {
			if env.t.Failed() {
				env.t.Logf("%s: tail of dockerd's log:\n%s", h.Name(), e.LogTail(3000))
			}
			if err := e.Close(); err != nil {
				env.t.Error(err)
			}
		})
		g.Go(func() error { return errors.Join(e.Start(ctx), e.ImportBusybox(ctx)) })
	}
	if err := g.Wait(); err != nil {
		env.t.Fatal(err)
	}
	return d
}

// docker runs the Docker CLI on a host and returns its output. It fails the test on error.
func (env dockerEnv) docker(h *lab.Host, args ...string) string {
	env.t.Helper()
	out, err := env.engines[h].Do(env.t.Context(), args...)
	if err != nil {
		env.t.Fatal(err)
	}
	return out
}

// runContainer starts an idle container and returns its IPv4 address. The stop signal is KILL
// because PID 1 ignores SIGTERM.
func (env dockerEnv) runContainer(h *lab.Host, name, network string, flags ...string) netip.Addr {
	env.t.Helper()
	env.docker(h, append(append([]string{"run", "-d", "--name", name, "--network", network, "--stop-signal", "KILL"}, flags...), dockerd.Busybox, "sleep", "1000")...)
	return env.containerAddr(h, name, network)
}

// containerAddr returns a container's IPv4 address in a network.
func (env dockerEnv) containerAddr(h *lab.Host, container, network string) netip.Addr {
	env.t.Helper()
	c, err := env.engines[h].Container(env.t.Context(), container)
	if err != nil {
		env.t.Fatal(err)
	}
	return c.NetworkSettings.Networks[network].IPAddress
}

// createSharedNetwork creates a cluster network and waits until it appears in the workers' engines.
func (env dockerEnv) createSharedNetwork(name string, flags ...string) {
	env.t.Helper()
	env.heddle(env.Host(1), append([]string{"network", "create", name}, flags...)...)
	for _, h := range env.Workers() {
		env.waitFor(slowTimeout, "Docker on "+h.Name()+" has network "+name, func(ctx context.Context) error {
			_, err := env.engines[h].Do(ctx, "network", "inspect", name)
			return err
		})
	}
}

// awaitResolves waits until a name resolves to want in a container.
func (env dockerEnv) awaitResolves(h *lab.Host, container, name string, want netip.Addr) {
	env.t.Helper()
	env.waitFor(slowTimeout, container+" resolves "+name, func(ctx context.Context) error {
		out, err := env.engines[h].Do(ctx, "exec", container, "nslookup", "-type=a", name)
		if err == nil && !strings.Contains(out, "Address: "+want.String()) {
			err = errors.New(out)
		}
		return err
	})
}

func TestDockerContainers(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t, "--exec-root=/run/snap.docker")
	a, b := env.Host(3), env.Host(2)
	env.createSharedNetwork("app", "--ipv6")
	env.createSharedNetwork("walled", "--internal")
	subtestEnv := func(t *testing.T) dockerEnv { env := env; env.t = t; return env }

	t.Run("first packets pass", func(t *testing.T) {
		env := subtestEnv(t)
		addr := env.runContainer(a, "web", "app")
		env.awaitResolves(a, "web", "web", addr)
		for range 2 {
			env.docker(b, "run", "--rm", "--network", "app", dockerd.Busybox, "sh", "-c", "nslookup -type=a web | grep 'Address: "+addr.String()+"' && ping -c 1 -W 1 "+addr.String())
		}
		if links := env.docker(a, "exec", "web", "ip", "-o", "link"); strings.Count(links, "\n") != 1 {
			t.Errorf("the container has interfaces other than lo and eth0:\n%s", links)
		}
	})
	t.Run("DNS", func(t *testing.T) {
		env := subtestEnv(t)
		for _, network := range []string{"app", "walled"} {
			far, near, querier := network+"-far", network+"-near", network+"-asks"
			addr := env.runContainer(a, far, network)
			for _, e := range env.listEndpoints(a) {
				if e.IPv4.Addr() == addr && e.Network == network {
					far = e.Name
				}
			}
			next := env.runContainer(b, near, network)
			env.runContainer(b, querier, network)
			env.awaitResolves(b, querier, far, addr)
			env.awaitResolves(b, querier, near, next)
		}
		long, dotted := strings.Repeat("long-", 14)+"web", "kafka-0.kafka-headless.production-eu-west-1.svc.cluster.example.com"
		addr := env.runContainer(a, long, "app", "--network-alias", dotted)
		env.awaitResolves(b, "app-asks", overlay.ShortName(long), addr)
		env.awaitResolves(b, "app-asks", dotted, addr)
		if output := env.heddle(a, "status"); !strings.Contains(output, "as "+overlay.ShortName(long)+", not as "+long) {
			t.Errorf("status does not report the shortened name: %s", output)
		}
		m := env.Host(1)
		server, err := m.Start(lab.Command{Args: probe.Args("nameserver", "-at", m.Addr().String())})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = server.Kill() }()
		env.runContainer(b, "elsewhere", "app", "--dns", m.Addr().String())
		env.awaitResolves(b, "elsewhere", "out.example", netip.MustParseAddr("192.0.2.53"))
		env.sh(b, "cp /etc/resolv.conf /run/resolv.conf.before; printf 'search corp.example\\nnameserver "+m.Addr().String()+"\\n' > /etc/resolv.conf")
		defer func() { env.sh(b, "cp /run/resolv.conf.before /etc/resolv.conf") }()
		env.runContainer(b, "searches", "app")
		env.docker(b, "exec", "searches", "sh", "-c", "ping -c 1 -W 1 db1 | grep 192.0.2.53") // uses the host's search domain
	})
	t.Run("published ports", func(t *testing.T) {
		env := subtestEnv(t)
		env.createSharedNetwork("four") // without IPv6
		env.runContainer(a, "copied", "four", "-p", "[::]:8181:80", "-p", "8182:80", "-p", "3868:3868/sctp", "-p", "40000-40999:40000-40999/udp")
		if output := env.heddle(a, "endpoint", "ls", "--filter", "name=copied"); !strings.Contains(output, "3868->3868/sctp") || !strings.Contains(output, "40000-40999->40000-40999/udp") {
			t.Errorf("endpoint ls does not show the container's ports:\n%s", output)
		}
		env.runContainer(a, "served", "app", "-p", "8080:80")
		c, err := env.engines[a].Container(t.Context(), "served")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := a.Start(lab.Command{Args: append([]string{"nsenter", "--net=" + c.NetworkSettings.SandboxKey}, probe.Args("serve")...)}); err != nil {
			t.Fatal(err)
		}
		for _, path := range []struct{ client, host netip.Addr }{{env.Host(1).Addr(), a.Addr()}, {env.Host(1).Addr6(), a.Addr6()}} {
			env.waitFor(slowTimeout, "the published port responds at "+path.host.String(), func(ctx context.Context) error {
				out, err := env.Host(1).Output(ctx, probe.Args("fetch", "-timeout", "1s", "http://"+netip.AddrPortFrom(path.host, 8080).String())...)
				if err == nil && !strings.Contains(out, "asked by "+path.client.String()+"\n") {
					err = errors.New(out)
				}
				return err
			})
		}
		if _, err := env.engines[a].Do(t.Context(), "run", "--rm", "--network", "app", "-p", "8080:80", dockerd.Busybox, "true"); err == nil || !strings.Contains(fmt.Sprint(err), "host port 8080/tcp is in use by workload") {
			t.Errorf("a port was published twice: %v", err)
		}
		env.docker(a, "rm", "-f", "served")
		env.docker(a, "run", "--rm", "--network", "app", "-p", "8080:80", dockerd.Busybox, "true")
	})
	t.Run("services", func(t *testing.T) {
		env := subtestEnv(t)
		env.heddle(env.Host(1), "service", "create", "shop", "--network", "app", "--port", "80")
		for _, h := range env.Workers() {
			env.docker(h, "run", "-d", "--name", "shop", "--network", "app", "--label", "heddle.service=shop", dockerd.Busybox, "httpd", "-f", "-p", "80", "-h", "/bin")
		}
		var rows []cluster.Service
		env.heddleJSON(env.Host(1), &rows, "service", "ls", "--format", "json")
		vip := rows[0].VIPs[0]
		env.awaitResolves(b, "app-near", "shop", vip)
		fetchCmd := []string{"sh", "-c", "echo GET /busybox | nc -w 1 " + vip.String() + " 80 | grep -q HTTP"}
		env.waitFor(slowTimeout, "the service's virtual IP responds", func(ctx context.Context) error {
			_, err := env.engines[b].Do(ctx, append([]string{"exec", "app-near"}, fetchCmd...)...)
			return err
		})
		for range 2 { // must also work immediately after a container starts
			env.docker(b, append([]string{"run", "--rm", "--network", "app", dockerd.Busybox}, fetchCmd...)...)
		}
	})
	t.Run("several networks", func(t *testing.T) {
		env := subtestEnv(t)
		env.docker(b, "network", "connect", "walled", "app-near")
		env.docker(b, "exec", "app-near", "ping", "-c", "1", "-W", "1", env.containerAddr(a, "walled-far", "walled").String())
		env.docker(b, "network", "disconnect", "walled", "app-near")
		env.docker(b, "exec", "app-near", "ping", "-c", "1", "-W", "1", env.containerAddr(a, "web", "app").String())
	})
	t.Run("doctor finds nothing", func(t *testing.T) {
		env := subtestEnv(t)
		env.startResolvers(b) // not a, which warns about the long name
		env.awaitHealthy(b, "with Docker")
	})
	t.Run("macvlan without --ipam-driver", func(t *testing.T) {
		_, err := env.engines[a].Do(t.Context(), "network", "create", "-d", "heddle", "-o", "driver=macvlan", "bad")
		if err == nil || !strings.Contains(err.Error(), "add --ipam-driver heddle") {
			t.Errorf("got %v, want a hint to add --ipam-driver", err)
		}
	})
}

// dockerd and the daemon are killed in every order. Traffic stops only if Docker itself stops the
// container.
func TestDockerRestarts(t *testing.T) {
	t.Parallel()
	env := startDockerCluster(t, "--live-restore", "--exec-root=/run/snap.docker")
	a, b := env.Host(2), env.Host(3)
	env.createSharedNetwork("app")
	addr := env.runContainer(a, "lives", "app")
	env.heddle(env.Host(1), "attach", "watcher", "--network", "app")
	stopPing := env.startPing(env.Host(1), "watcher", addr)
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	engine := env.engines[a]
	must(a.KillDaemon(), a.StartDaemon())
	must(engine.Kill(), engine.Start(t.Context()))
	must(engine.Kill(), a.KillDaemon(), a.StartDaemon(), engine.Start(t.Context()))
	must(engine.Kill(), a.KillDaemon())
	started := make(chan error, 1)
	go func() { started <- engine.Start(t.Context()) }()
	must(a.StartDaemon(), <-started)
	stopPing()
	if now := env.containerAddr(a, "lives", "app"); now != addr {
		t.Errorf("the container's address changed from %s to %s", addr, now)
	}
	next := env.runContainer(b, "new", "app")
	env.docker(a, "exec", "lives", "ping", "-c", "1", "-W", "1", next.String())
	env.awaitResolves(a, "lives", "new", next)

	// Without --live-restore, the engine stops its containers and restarts those with a restart
	// policy.
	other, restartedAddr := env.engines[b], env.runContainer(b, "comes", "app", "--restart", "always")
	env.docker(b, "rm", "-f", "new")
	for _, before := range []func(){
		func() { must(other.Kill()) },
		func() { must(other.Kill(), b.KillDaemon(), b.StartDaemon()) },
		func() {
			must(b.KillDaemon(), other.Halt(t.Context()))
			env.simulateReboot(b)
			must(b.StartDaemon())
		},
	} {
		before()
		must(other.Start(t.Context()))
		env.waitFor(20*time.Second, "the container restarts with the same address", func(ctx context.Context) error {
			c, err := other.Container(ctx, "comes")
			if now := c.NetworkSettings.Networks["app"].IPAddress; err == nil && (c.State.Status != "running" || now != restartedAddr) {
				err = fmt.Errorf("the container is %s with address %s; want running with %s", c.State.Status, now, restartedAddr)
			}
			return err
		})
		env.docker(b, "exec", "comes", "ping", "-c", "1", "-W", "1", addr.String())
		if all := env.heddle(b, "endpoint", "ls", "--local", "-q"); strings.Contains(all, "\n") {
			t.Errorf("endpoints are left behind: %s", all)
		}
	}

	// The endpoint of a container that is removed while the daemon and the managers are down is
	// released.
	must(env.Host(1).KillDaemon(), a.KillDaemon())
	removed := make(chan error, 1)
	go func() { _, err := engine.Do(t.Context(), "rm", "-f", "lives"); removed <- err }()
	must(a.StartDaemon(), <-removed)
	env.waitFor(slowTimeout, "the removed container's endpoint is released", func(context.Context) error {
		if out := env.heddle(a, "endpoint", "ls", "--local", "-q"); out != "" {
			return errors.New(out)
		}
		return nil
	})
	must(env.Host(1).StartDaemon())
}
