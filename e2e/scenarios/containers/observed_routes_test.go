//go:build linux

package containers

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// routesEnv has a manager, a worker with Docker, and a host outside the cluster.
type routesEnv struct {
	harness.DockerEnv
	manager, worker, outside *lab.Host
}

// startRoutesEnv creates Docker's bridge blog, and the networks proxy and shop.
func startRoutesEnv(t *testing.T) routesEnv {
	harness.NeedDocker(t)
	hosts := harness.StartHosts(t, cluster.Config{Managers: 1, Workers: 2, Lab: lab.Config{IPv6: true}})
	m, w := hosts.Host(1), hosts.Host(2)
	hosts.Heddle(m, "init", "--advertise-addr", m.Addr().String())
	hosts.Heddle(w, "join", m.Addr().String(), "--token", hosts.Heddle(m, "token", "create", "worker", "-q"))
	hosts.Heddle(m, "network", "create", "proxy", "--ipv6", "--subnet", "10.81.0.0/24")
	hosts.Heddle(m, "network", "create", "shop", "--ipv6")

	env := routesEnv{hosts.StartEngines([]*lab.Host{w}), m, w, hosts.Host(3)}
	env.Docker(w, "network", "create", "blog", "--ipv6", "--subnet", "172.30.0.0/24")
	env.AwaitDockerNetworks(w, "proxy", "shop")
	env.listen(routesNetns(env.outside))
	return env
}

func routesNetns(h *lab.Host) string { return h.Path("/proc/1/ns/net") }

// run starts a container with a server, and returns its namespace.
func (env routesEnv) run(name, network string, flags ...string) string {
	env.RunContainer(env.worker, name, network, flags...)
	c, err := env.Engines[env.worker].Container(env.T.Context(), name)
	env.Must(err)
	netns := env.Engines[env.worker].NetNS(c)
	env.listen(netns)
	return netns
}

// listen answers each line on port 80 with the client's address.
func (env routesEnv) listen(netns string) {
	var l net.Listener
	env.Must(lab.InNetNS(netns, func() (err error) {
		l, err = net.Listen("tcp", "[::]:80")
		return err
	}))
	env.T.Cleanup(func() { l.Close() })

	answer := func(c net.Conn) {
		defer c.Close()
		for lines := bufio.NewScanner(c); lines.Scan(); {
			fmt.Fprintln(c, c.RemoteAddr().(*net.TCPAddr).IP)
		}
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go answer(c)
		}
	}()
}

func routesAsk(c net.Conn) (seenAs string, err error) {
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	fmt.Fprintln(c)
	_, err = fmt.Fscanln(c, &seenAs)
	return seenAs, err
}

func (env routesEnv) dial(netns string, to netip.Addr, port uint16) (c net.Conn, err error) {
	err = lab.InNetNS(netns, func() error {
		if c, err = net.DialTimeout("tcp", netip.AddrPortFrom(to, port).String(), time.Second); err == nil {
			env.T.Cleanup(func() { c.Close() })
		}
		return err
	})
	return c, err
}

// routesCanRedial reports whether a new connection between the addresses of c succeeds.
func routesCanRedial(netns string, c net.Conn) bool {
	from := &net.TCPAddr{IP: c.LocalAddr().(*net.TCPAddr).IP}
	dialer := net.Dialer{LocalAddr: from, Timeout: 300 * time.Millisecond}
	err := lab.InNetNS(netns, func() error {
		again, err := dialer.Dial("tcp", c.RemoteAddr().String())
		if err == nil {
			again.Close()
		}
		return err
	})
	return err == nil
}

// awaitConn returns a working connection. If seenAs is set, the server must see that client address.
func (env routesEnv) awaitConn(netns string, to netip.Addr, port uint16, seenAs string) (c net.Conn) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, fmt.Sprint(to, " answers on port ", port), func(context.Context) (err error) {
		if c, err = env.dial(netns, to, port); err != nil {
			return err
		}
		got, err := routesAsk(c)
		if err == nil && seenAs != "" && got != seenAs {
			return fmt.Errorf("the server sees %s, want %s", got, seenAs)
		}
		return err
	})
	if env.T.Failed() {
		env.T.FailNow()
	}
	return c
}

//heddle:tier ci engines
func TestIngressFollowsContainerRoutes(t *testing.T) {
	harness.Parallel(t)
	env := startRoutesEnv(t)
	m, w, outside := env.manager, env.worker, routesNetns(env.outside)
	const gateway = "10.81.0.1"
	client := env.outside.Addr().String()
	seenAs := func(want string) {
		t.Helper()
		env.awaitConn(outside, w.Addr(), 8080, want)
		env.awaitConn(outside, m.Addr(), 8080, want)
		env.awaitConn(outside, m.Addr6(), 8080, "")
	}

	env.Heddle(m, "service", "create", "web", "--network", "proxy", "--publish", "8080:80")
	env.run("app", "blog", "--network", "name=proxy,driver-opt=heddle.service=web")
	seenAs(gateway)
	env.RestartDaemon(w)
	seenAs(gateway)

	ip := "nsenter --net=" + strings.TrimSpace(env.Docker(w, "inspect", "-f", "{{.NetworkSettings.SandboxKey}}", "app")) + " ip "
	for _, step := range [][2]string{
		{"route replace default via " + gateway, client},
		{"route add 0.0.0.0/1 via 172.30.0.1", gateway},
		{"route del 0.0.0.0/1", client},
		{"route replace default nexthop via " + gateway + " nexthop via 172.30.0.1", gateway},
		{"route replace default via " + gateway, client},
		{"route del default", gateway},
		{"route add default via 172.30.0.1", gateway},
	} {
		env.Sh(w, ip+step[0])
		seenAs(step[1])
	}

	// The policy sees the real client, although the backend does not.
	env.Sh(m, `printf '%s\n' 'mode = "enforce"' '[[allow]]' 'from = ["`+client+`/32"]' 'to = ["*"]' 'ports = ["80/tcp"]' | heddle policy apply proxy -`)
	env.awaitConn(outside, w.Addr(), 8080, gateway)
	env.awaitConn(outside, m.Addr(), 8080, gateway)
	if _, err := env.dial(routesNetns(m), w.Addr(), 8080); err == nil {
		t.Error("a client outside the policy's range connects")
	}

	trace := "heddle trace app " + client + " --port 80"
	env.CheckOutput(m, trace, "engine's bridge", "the policy of proxy does not apply")
	env.Docker(w, "network", "connect", "--gw-priority", "1", "shop", "app")
	env.CheckOutput(m, trace, "network shop")
}

// Connections to the ports of -p are left out: Docker moves those ports, which also resets their
// connections between two of its own bridges.
//
//heddle:tier release
func TestConnectKeepsOpenConnections(t *testing.T) {
	harness.Parallel(t)
	env := startRoutesEnv(t)
	w, outside := env.worker, routesNetns(env.outside)

	for i, pair := range [][2]string{{"blog", "proxy"}, {"proxy", "shop"}, {"proxy", "blog"}} {
		name, port := pair[0]+"-"+pair[1], uint16(9000+i)
		network := pair[0]
		if pair[0] == "proxy" {
			env.Heddle(w, "service", "create", name, "--network", "proxy", "--publish", fmt.Sprint(port+100, ":80"))
			network = "name=proxy,driver-opt=heddle.service=" + name
		}
		netns := env.run(name, network, "-p", fmt.Sprint(port, ":80"))
		open := map[string]net.Conn{
			"outbound IPv4": env.awaitConn(netns, env.outside.Addr(), 80, ""),
			"outbound IPv6": env.awaitConn(netns, env.outside.Addr6(), 80, ""),
		}
		if pair[0] == "proxy" {
			open["local ingress"] = env.awaitConn(outside, w.Addr(), port+100, "")
			open["remote ingress"] = env.awaitConn(outside, env.manager.Addr(), port+100, "")
		}

		for _, change := range []string{"connect --gw-priority 1", "disconnect"} {
			env.Docker(w, strings.Fields("network "+change+" "+pair[1]+" "+name)...)
			for kind, c := range open {
				if _, err := routesAsk(c); err != nil {
					t.Errorf("%s, %s: %s: %v", name, change, kind, err)
				}
			}
			if change != "disconnect" && routesCanRedial(netns, open["outbound IPv4"]) {
				t.Errorf("%s: a new connection takes the route of a kept one", name)
			}
			env.awaitConn(netns, env.outside.Addr(), 80, "")
			env.awaitConn(outside, w.Addr(), port, "")
		}
		env.WaitFor(harness.SlowTimeout, "the rules are removed", func(context.Context) error {
			if rules := env.Docker(w, "exec", name, "sh", "-c", "ip rule; ip -6 rule"); strings.Contains(rules, "32765") {
				return fmt.Errorf("%s has these rules:\n%s", name, rules)
			}
			return nil
		})
	}
}

//heddle:tier release
func TestIngressBesidePodmanBridge(t *testing.T) {
	harness.Parallel(t)
	env, h, client := harness.StartEgressCluster(t)
	env.PrepareForRuntimes(h)
	env.UsePodman(h, "netavark")
	env.Sh(h, `set -e
		sed -i 's/firewall_driver = "none"/firewall_driver = "nftables"/' /run/lab/podman-netavark.conf
		heddle network create front
		heddle service create web --network front --publish 8080:80
		heddle podman install
		podman network create -d heddle front
		podman network create --disable-dns --interface-name own own
		podman run -d --name app --network front:service=web --network own -p 8081:80 busybox sleep 1000`)
	pid := strings.TrimSpace(env.Shell(h.Name(), "podman inspect -f '{{.State.Pid}}' app"))

	routes := routesEnv{DockerEnv: harness.DockerEnv{Env: env}}
	routes.listen(h.Path("/proc/" + pid + "/ns/net"))
	for _, port := range []uint16{8080, 8081} {
		routes.awaitConn(routesNetns(client), h.Addr(), port, "")
	}

	env.Sh(h, "podman network disconnect own app")
	open := make([]net.Conn, 300) // too many for one routing rule each
	for i := range open {
		open[i] = routes.awaitConn(routesNetns(client), h.Addr(), 8081, client.Addr().String())
	}
	env.Sh(h, "podman network connect own app")
	for _, c := range open {
		_, err := routesAsk(c)
		env.Must(err)
	}
}
