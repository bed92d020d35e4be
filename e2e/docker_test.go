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

// engines is a world with Docker engines on some of its hosts.
type engines struct {
	world
	on map[*lab.Host]*dockerd.Engine
}

// docked returns a cluster of one manager and two workers. The workers run dockerd.
func docked(t *testing.T, options ...string) engines {
	t.Helper()
	needDocker(t)
	w := start(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{IPv6: true}})
	return w.dock(w.Workers(), options...)
}

// dock starts dockerd on hosts. The options apply only to the first host.
func (w world) dock(hosts []*lab.Host, options ...string) engines {
	w.t.Helper()
	return w.dockWith(hosts, func(h *lab.Host) *dockerd.Engine {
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

// dockWith starts the engine that newEngine returns for each host.
func (w world) dockWith(hosts []*lab.Host, newEngine func(*lab.Host) *dockerd.Engine) engines {
	w.t.Helper()
	needDocker(w.t)
	d := engines{w, map[*lab.Host]*dockerd.Engine{}}
	g, ctx := errgroup.WithContext(w.t.Context())
	for _, h := range hosts {
		e := newEngine(h)
		d.on[h] = e
		w.touch(h)
		w.t.Cleanup(func() {
			if w.t.Failed() {
				w.t.Logf("%s: tail of dockerd's log:\n%s", h.Name(), e.LogEnd(3000))
			}
			if err := e.Close(); err != nil {
				w.t.Error(err)
			}
		})
		g.Go(func() error { return errors.Join(e.Start(ctx), e.ImportBusybox(ctx)) })
	}
	if err := g.Wait(); err != nil {
		w.t.Fatal(err)
	}
	return d
}

// docker runs the Docker CLI on a host and returns its output. It fails the test on error.
func (w engines) docker(h *lab.Host, args ...string) string {
	w.t.Helper()
	out, err := w.on[h].Do(w.t.Context(), args...)
	if err != nil {
		w.t.Fatal(err)
	}
	return out
}

// runs starts an idle container and returns its IPv4 address. The stop signal is KILL because PID 1
// ignores SIGTERM.
func (w engines) runs(h *lab.Host, name, network string, flags ...string) netip.Addr {
	w.t.Helper()
	w.docker(h, append(append([]string{"run", "-d", "--name", name, "--network", network, "--stop-signal", "KILL"}, flags...), dockerd.Busybox, "sleep", "1000")...)
	return w.addr(h, name, network)
}

// addr returns a container's IPv4 address in a network.
func (w engines) addr(h *lab.Host, container, network string) netip.Addr {
	w.t.Helper()
	c, err := w.on[h].Container(w.t.Context(), container)
	if err != nil {
		w.t.Fatal(err)
	}
	return c.NetworkSettings.Networks[network].IPAddress
}

// shown creates a cluster network and waits until it appears in the workers' engines.
func (w engines) shown(name string, flags ...string) {
	w.t.Helper()
	w.ok(w.Host(1), append([]string{"network", "create", name}, flags...)...)
	for _, h := range w.Workers() {
		w.soon(patience, "Docker on "+h.Name()+" has network "+name, func(ctx context.Context) error {
			_, err := w.on[h].Do(ctx, "network", "inspect", name)
			return err
		})
	}
}

// resolves waits until a name resolves to want in a container.
func (w engines) resolves(h *lab.Host, container, name string, want netip.Addr) {
	w.t.Helper()
	w.soon(patience, container+" resolves "+name, func(ctx context.Context) error {
		out, err := w.on[h].Do(ctx, "exec", container, "nslookup", "-type=a", name)
		if err == nil && !strings.Contains(out, "Address: "+want.String()) {
			err = errors.New(out)
		}
		return err
	})
}

func TestDockerContainers(t *testing.T) {
	t.Parallel()
	w := docked(t, "--exec-root=/run/snap.docker")
	a, b := w.Host(3), w.Host(2)
	w.shown("app", "--ipv6")
	w.shown("walled", "--internal")
	of := func(t *testing.T) engines { w := w; w.t = t; return w }

	t.Run("first packets pass", func(t *testing.T) {
		w := of(t)
		at := w.runs(a, "web", "app")
		w.resolves(a, "web", "web", at)
		for range 2 {
			w.docker(b, "run", "--rm", "--network", "app", dockerd.Busybox, "sh", "-c", "nslookup -type=a web | grep 'Address: "+at.String()+"' && ping -c 1 -W 1 "+at.String())
		}
		if links := w.docker(a, "exec", "web", "ip", "-o", "link"); strings.Count(links, "\n") != 1 {
			t.Errorf("the container has other interfaces than lo and eth0:\n%s", links)
		}
	})
	t.Run("names", func(t *testing.T) {
		w := of(t)
		for _, network := range []string{"app", "walled"} {
			far, near, asks := network+"-far", network+"-near", network+"-asks"
			at := w.runs(a, far, network)
			for _, e := range w.listed(a) {
				if e.IPv4.Addr() == at && e.Network == network {
					far = e.Name
				}
			}
			next := w.runs(b, near, network)
			w.runs(b, asks, network)
			w.resolves(b, asks, far, at)
			w.resolves(b, asks, near, next)
		}
		long, dotted := strings.Repeat("long-", 14)+"web", "kafka-0.kafka-headless.production-eu-west-1.svc.cluster.example.com"
		at := w.runs(a, long, "app", "--network-alias", dotted)
		w.resolves(b, "app-asks", overlay.ShortName(long), at)
		w.resolves(b, "app-asks", dotted, at)
		if said := w.ok(a, "status"); !strings.Contains(said, "as "+overlay.ShortName(long)+", not as "+long) {
			t.Errorf("status does not report the shortened name: %s", said)
		}
		m := w.Host(1)
		server, err := m.Start(lab.Command{Args: probe.Args("nameserver", "-at", m.Addr().String())})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = server.Kill() }()
		w.runs(b, "elsewhere", "app", "--dns", m.Addr().String())
		w.resolves(b, "elsewhere", "out.example", netip.MustParseAddr("192.0.2.53"))
		w.sh(b, "cp /etc/resolv.conf /run/resolv.conf.before; printf 'search corp.example\\nnameserver "+m.Addr().String()+"\\n' > /etc/resolv.conf")
		defer func() { w.sh(b, "cp /run/resolv.conf.before /etc/resolv.conf") }()
		w.runs(b, "searches", "app")
		w.docker(b, "exec", "searches", "sh", "-c", "ping -c 1 -W 1 db1 | grep 192.0.2.53") // uses the host's search domain
	})
	t.Run("published ports", func(t *testing.T) {
		w := of(t)
		w.shown("four") // without IPv6
		w.runs(a, "copied", "four", "-p", "[::]:8181:80", "-p", "8182:80", "-p", "3868:3868/sctp", "-p", "40000-40999:40000-40999/udp")
		if said := w.ok(a, "endpoint", "ls", "--filter", "name=copied"); !strings.Contains(said, "3868->3868/sctp") || !strings.Contains(said, "40000-40999->40000-40999/udp") {
			t.Errorf("endpoint ls does not show the container's ports:\n%s", said)
		}
		w.runs(a, "served", "app", "-p", "8080:80")
		c, err := w.on[a].Container(t.Context(), "served")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := a.Start(lab.Command{Args: append([]string{"nsenter", "--net=" + c.NetworkSettings.SandboxKey}, probe.Args("serve")...)}); err != nil {
			t.Fatal(err)
		}
		for _, path := range []struct{ client, host netip.Addr }{{w.Host(1).Addr(), a.Addr()}, {w.Host(1).Addr6(), a.Addr6()}} {
			w.soon(patience, "a port of "+path.host.String(), func(ctx context.Context) error {
				out, err := w.Host(1).Output(ctx, probe.Args("fetch", "-timeout", "1s", "http://"+netip.AddrPortFrom(path.host, 8080).String())...)
				if err == nil && !strings.Contains(out, "asked by "+path.client.String()+"\n") {
					err = errors.New(out)
				}
				return err
			})
		}
		if _, err := w.on[a].Do(t.Context(), "run", "--rm", "--network", "app", "-p", "8080:80", dockerd.Busybox, "true"); err == nil || !strings.Contains(fmt.Sprint(err), "host port 8080/tcp is in use by workload") {
			t.Errorf("a port was published twice: %v", err)
		}
		w.docker(a, "rm", "-f", "served")
		w.docker(a, "run", "--rm", "--network", "app", "-p", "8080:80", dockerd.Busybox, "true")
	})
	t.Run("services", func(t *testing.T) {
		w := of(t)
		w.ok(w.Host(1), "service", "create", "shop", "--network", "app", "--port", "80")
		for _, h := range w.Workers() {
			w.docker(h, "run", "-d", "--name", "shop", "--network", "app", "--label", "heddle.service=shop", dockerd.Busybox, "httpd", "-f", "-p", "80", "-h", "/bin")
		}
		var rows []cluster.Service
		w.decode(w.Host(1), &rows, "service", "ls", "--format", "json")
		vip := rows[0].VIPs[0]
		w.resolves(b, "app-near", "shop", vip)
		answers := []string{"sh", "-c", "echo GET /busybox | nc -w 1 " + vip.String() + " 80 | grep -q HTTP"}
		w.soon(patience, "a service of containers", func(ctx context.Context) error {
			_, err := w.on[b].Do(ctx, append([]string{"exec", "app-near"}, answers...)...)
			return err
		})
		for range 2 { // must also work immediately after a container starts
			w.docker(b, append([]string{"run", "--rm", "--network", "app", dockerd.Busybox}, answers...)...)
		}
	})
	t.Run("several networks", func(t *testing.T) {
		w := of(t)
		w.docker(b, "network", "connect", "walled", "app-near")
		w.docker(b, "exec", "app-near", "ping", "-c", "1", "-W", "1", w.addr(a, "walled-far", "walled").String())
		w.docker(b, "network", "disconnect", "walled", "app-near")
		w.docker(b, "exec", "app-near", "ping", "-c", "1", "-W", "1", w.addr(a, "web", "app").String())
	})
	t.Run("doctor finds nothing", func(t *testing.T) {
		w := of(t)
		w.haveNameServers(b) // not a, which warns about the long name
		w.inOrder(b, "with Docker")
	})
	t.Run("a segment without --ipam-driver", func(t *testing.T) {
		_, err := w.on[a].Do(t.Context(), "network", "create", "-d", "heddle", "-o", "driver=macvlan", "bad")
		if err == nil || !strings.Contains(err.Error(), "add --ipam-driver heddle") {
			t.Errorf("got %v, want a hint to add --ipam-driver", err)
		}
	})
}

// dockerd and the daemon are killed in every order. Traffic stops only if Docker itself stops the
// container.
func TestDockerRestarts(t *testing.T) {
	t.Parallel()
	w := docked(t, "--live-restore", "--exec-root=/run/snap.docker")
	a, b := w.Host(2), w.Host(3)
	w.shown("app")
	at := w.runs(a, "lives", "app")
	w.ok(w.Host(1), "attach", "watcher", "--network", "app")
	end := w.stream(w.Host(1), "watcher", at)
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	engine := w.on[a]
	must(a.KillDaemon(), a.StartDaemon())
	must(engine.Kill(), engine.Start(t.Context()))
	must(engine.Kill(), a.KillDaemon(), a.StartDaemon(), engine.Start(t.Context()))
	must(engine.Kill(), a.KillDaemon())
	started := make(chan error, 1)
	go func() { started <- engine.Start(t.Context()) }()
	must(a.StartDaemon(), <-started)
	end()
	if now := w.addr(a, "lives", "app"); now != at {
		t.Errorf("the container's address changed from %s to %s", at, now)
	}
	next := w.runs(b, "new", "app")
	w.docker(a, "exec", "lives", "ping", "-c", "1", "-W", "1", next.String())
	w.resolves(a, "lives", "new", next)

	// Without --live-restore, the engine stops its containers and restarts those with a restart
	// policy.
	other, back := w.on[b], w.runs(b, "comes", "app", "--restart", "always")
	w.docker(b, "rm", "-f", "new")
	for _, before := range []func(){
		func() { must(other.Kill()) },
		func() { must(other.Kill(), b.KillDaemon(), b.StartDaemon()) },
		func() {
			must(b.KillDaemon(), other.Halt(t.Context()))
			w.reboots(b)
			must(b.StartDaemon())
		},
	} {
		before()
		must(other.Start(t.Context()))
		w.soon(20*time.Second, "the container restarts with the same address", func(ctx context.Context) error {
			c, err := other.Container(ctx, "comes")
			if now := c.NetworkSettings.Networks["app"].IPAddress; err == nil && (!c.State.Running || now != back) {
				err = fmt.Errorf("running: %t, at %s, not %s", c.State.Running, now, back)
			}
			return err
		})
		w.docker(b, "exec", "comes", "ping", "-c", "1", "-W", "1", at.String())
		if all := w.ok(b, "endpoint", "ls", "--local", "-q"); strings.Contains(all, "\n") {
			t.Errorf("endpoints are left behind: %s", all)
		}
	}

	// The endpoint of a container that is removed while the daemon and the managers are down is
	// released.
	must(w.Host(1).KillDaemon(), a.KillDaemon())
	gone := make(chan error, 1)
	go func() { _, err := engine.Do(t.Context(), "rm", "-f", "lives"); gone <- err }()
	must(a.StartDaemon(), <-gone)
	w.soon(patience, "the removed container's endpoint is released", func(context.Context) error {
		if out := w.ok(a, "endpoint", "ls", "--local", "-q"); out != "" {
			return errors.New(out)
		}
		return nil
	})
	must(w.Host(1).StartDaemon())
}
