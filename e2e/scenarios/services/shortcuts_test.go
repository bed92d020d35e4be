//go:build linux

package services

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// shortcutEnv has a network with a service, whose only backend has the network's name and is on home.
// The external client also has an echo server.
type shortcutEnv struct {
	harness.IngressEnv
	manager, home *lab.Host
	network       string
	router        string // its namespace
	port          uint16
}

func newShortcutEnv(env harness.IngressEnv, network string, port uint16, flags ...string) shortcutEnv {
	s := shortcutEnv{IngressEnv: env, manager: env.Host(1), home: env.Host(2), network: network, port: port}
	s.Heddle(s.manager, append([]string{"network", "create", network, "--ipv6"}, flags...)...)
	s.Sh(s.manager, fmt.Sprintf("heddle service create web --network %s --publish %d:80 --publish %[2]d:80/udp", network, port))
	s.StartEchoBackend(s.home, network, "--network", network, "--service", "web", "--tag", "web")
	s.AwaitSourceIP(true, s.inbound()...)
	s.router = s.Stdout(s.home, "heddle network inspect -f {{.Namespace}} "+network)
	return s
}

// inRouter runs a command in the network's namespace, which an ingress node has without an endpoint.
func (s shortcutEnv) inRouter(h *lab.Host, command string) string {
	s.T.Helper()
	return s.Stdout(h, "ip netns exec "+s.router+" "+command)
}

// inbound returns the paths to a local and a remote backend.
func (s shortcutEnv) inbound() []harness.ConnSpec { return s.ClientConns(s.port, s.home, s.manager) }

func (s shortcutEnv) outbound() []harness.ConnSpec {
	all := s.ClientConns(80, s.Client)
	for i := range all {
		all[i].NS = harness.NetnsPath(s.home, s.network)
	}
	return all
}

func (s shortcutEnv) everyPath() []harness.ConnSpec { return append(s.inbound(), s.outbound()...) }

func only(proto string, paths []harness.ConnSpec) []harness.ConnSpec {
	return slices.DeleteFunc(paths, func(p harness.ConnSpec) bool { return p.Proto != proto })
}

func (s shortcutEnv) open(paths ...harness.ConnSpec) (all []net.Conn) {
	s.T.Helper()
	for _, p := range paths {
		s.WaitFor(testenv.Timeout, p.String(), func(context.Context) error {
			p := p
			p.From = netip.AddrPort{}
			_, _, err := p.Request()
			return err
		})
		conn, err := p.Dial()
		s.Must(err)
		s.T.Cleanup(func() { conn.Close() })
		all = append(all, conn)
	}
	return all
}

// ask sends requests on each connection in turn. None may fail.
func (s shortcutEnv) ask(all []net.Conn, times int) {
	s.T.Helper()
	for _, conn := range all {
		s.Must(conn.SetDeadline(time.Now().Add(testenv.Timeout)))
		for range times {
			_, err := conn.Write([]byte("?"))
			s.Must(err)
			_, err = conn.Read(make([]byte, 100))
			s.Must(err)
		}
	}
}

// routed returns how many packets the network's namespaces have forwarded.
func (s shortcutEnv) routed() (sum int) {
	s.T.Helper()
	for _, h := range []*lab.Host{s.manager, s.home} {
		out := s.inRouter(h, "nstat -asz IpForwDatagrams Ip6OutForwDatagrams | awk '{ n += $2 } END { print n }'")
		n, err := strconv.Atoi(out)
		s.Must(err)
		sum += n
	}
	return sum
}

// awaitShortcuts waits until every direction of every connection takes shortcuts on both nodes or, if
// want is false, until they all cross a router.
func (s shortcutEnv) awaitShortcuts(all []net.Conn, want bool) []net.Conn {
	s.T.Helper()
	const requests = 150
	s.WaitFor(harness.SlowTimeout, fmt.Sprint("shortcuts: ", want), func(context.Context) error {
		s.ask(all, 20)
		before := s.routed()
		s.ask(all, requests)
		routed, sent := s.routed()-before, 2*requests*len(all)
		if want && routed >= requests || !want && routed < sent {
			return fmt.Errorf("the routers forwarded %d of %d packets", routed, sent)
		}
		return nil
	})
	return all
}

func (s shortcutEnv) download(conn net.Conn) {
	s.T.Helper()
	s.Must(conn.SetDeadline(time.Now().Add(harness.SlowTimeout)))
	_, err := conn.Write([]byte("!"))
	s.Must(err)
	_, err = io.CopyN(io.Discard, conn, harness.DownloadSize)
	s.Must(err)
}

// checkStops checks that no flow with a shortcut gets a reply once a command has returned.
func (s shortcutEnv) checkStops(paths []harness.ConnSpec, command string) {
	s.T.Helper()
	all := s.awaitShortcuts(s.open(paths...), true)
	s.ask(all, 2)
	s.Sh(s.manager, command)

	for _, conn := range all {
		_, _ = conn.Write([]byte("?")) // it may be refused
	}
	for i, conn := range all {
		s.Must(conn.SetDeadline(time.Now().Add(30 * time.Millisecond)))
		if _, err := conn.Read(make([]byte, 100)); err == nil {
			s.T.Errorf("%s passes after: %s", paths[i], command)
		}
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
		}
		conn.Close()
	}
}

func TestShortcuts(t *testing.T) {
	harness.Parallel(t)
	previous := harness.Release(t)
	env := harness.StartIngressCluster(t, "")
	env.ServeEcho(env.Client, "")
	plain := newShortcutEnv(env, "plain", 8080)

	for _, step := range []struct {
		name string
		run  func(shortcutEnv)
	}{
		{"drain", shortcutEnv.checkDrain},
		{"every path", shortcutEnv.checkEveryPath},
		{"one client port through several nodes", shortcutEnv.checkSharedPort},
		{"client on the ingress node", shortcutEnv.checkHostClient},
		{"audit mode", shortcutEnv.checkAudit},
		{"restrictions", shortcutEnv.checkRestrictions},
		{"bandwidth limit", shortcutEnv.checkLimit},
		{"egress IP", shortcutEnv.checkEgressIP},
		{"virtual machine", shortcutEnv.checkVirtualMachine},
		{"encrypted network", shortcutEnv.checkEncrypted},
		{"restart, switch and downgrade", func(s shortcutEnv) { s.checkOtherDaemons(previous) }},
	} {
		env.Step(step.name, func(env harness.IngressEnv) {
			plain.IngressEnv = env
			step.run(plain)
		})
		if t.Failed() {
			return
		}
	}
}

func (s shortcutEnv) checkEveryPath() {
	s.awaitShortcuts(s.open(only("udp", s.everyPath())...), true)
	for _, conn := range s.awaitShortcuts(s.open(only("tcp", s.everyPath())...), true) {
		s.download(conn)
	}

	for _, h := range []*lab.Host{s.manager, s.home} {
		if n := s.Metrics(h)[fmt.Sprintf("heddle_network_shortcut_packets_total{network=%q}", s.network)]; n < 1000 {
			s.T.Errorf("%s has counted %v packets on shortcuts", h.Name(), n)
		}
	}
	s.CheckOutput(s.manager, fmt.Sprintf("heddle trace -v %s %s", s.network, s.Client.Addr()), "has shortcuts")
	s.CheckOutput(s.manager, fmt.Sprintf("heddle trace -v %s n1 --port %d", s.Client.Addr(), s.port), "has shortcuts")
	s.checkServiceMap()
}

// checkServiceMap checks that the map's source has the client's four downloads.
func (s shortcutEnv) checkServiceMap() {
	type conversation struct {
		Peer netip.Addr
		Sent int
	}
	var readings []struct{ Conversations []conversation }
	s.Must(json.Unmarshal([]byte(s.GetFromSocket(s.home, "/v1/traffic")), &readings))

	sent := 0
	for _, c := range readings[0].Conversations {
		if c.Peer == s.Client.Addr() || c.Peer == s.Client.Addr6() {
			sent += c.Sent
		}
	}
	if sent < 3*harness.DownloadSize { // the last may not be acknowledged yet
		s.T.Errorf("the service map has %d bytes to the client: %+v", sent, readings)
	}
}

func (s shortcutEnv) checkSharedPort() {
	paths := s.ClientConns(s.port, s.Nodes()...)
	for i, p := range paths {
		paths[i].From = netip.AddrPortFrom(s.Client.Addr(), 20000)
		if p.To.Addr().Is6() {
			paths[i].From = netip.AddrPortFrom(s.Client.Addr6(), 20000)
		}
	}
	all := s.open(paths...)
	s.awaitShortcuts(all[:8], true) // on home, the third node's packets have the same addresses as the first one's
	for range 50 {
		s.ask(all, 2)
	}
}

// The host's packets still belong to their socket, which the VTEP allowlist must not see.
func (s shortcutEnv) checkHostClient() {
	path := s.ClientConn("tcp", s.manager.Addr(), s.port)
	path.NS = harness.NetnsPath(s.manager, "")
	conn := s.open(path)[0]
	s.ask([]net.Conn{conn}, 30)

	const requests = 10_000 // too many for one segment
	for range 3 {
		_, err := conn.Write(bytes.Repeat([]byte("?"), requests))
		s.Must(err)
		_, err = io.CopyN(io.Discard, conn, requests*int64(len(s.network+" "+s.manager.Addr().String())))
		s.Must(err)
	}
	if n := s.Metrics(s.manager)[`heddle_dropped_packets_total{reason="program"}`]; n != 0 {
		s.T.Errorf("%v packets were dropped as VXLAN from a local process", n)
	}
}

// A policy in audit mode counts every packet that it would deny.
func (s shortcutEnv) checkAudit() {
	all := s.awaitShortcuts(s.open(only("tcp", s.everyPath())...), true)
	s.ApplyPolicy(s.network, "mode = 'audit'\n")
	s.awaitShortcuts(all, false)
	s.CheckOutput(s.manager, fmt.Sprintf("heddle trace -v plain %s", s.Client.Addr()), "no shortcuts: the network's policy is in audit mode")

	s.Heddle(s.manager, "policy", "rm", s.network)
	s.awaitShortcuts(all, true)
}

func (s shortcutEnv) checkRestrictions() {
	const rule = "[[allow]]\nfrom = ['%s']\nto = ['%s']\nports = ['%d/tcp', '%[3]d/udp']\n"
	policy := func(port int) string {
		return fmt.Sprintf(rule, "outside", "tag:web", port) + fmt.Sprintf(rule, "tag:web", "outside", port)
	}
	s.ApplyPolicy(s.network, policy(80))
	s.checkStops(s.everyPath(), "heddle policy apply plain "+s.PolicyFile(s.manager, policy(81)))
	s.Heddle(s.manager, "policy", "rm", s.network)

	s.checkStops(s.inbound(), "heddle service update plain/web --allow-from 192.0.2.0/24")
	s.Sh(s.manager, "heddle service update plain/web --allow-from any")
	s.checkStops(only("udp", s.inbound()), "heddle service update plain/web --publish-rm 8080/udp")
	s.Sh(s.manager, "heddle service update plain/web --publish-add 8080:80/udp")
}

func (s shortcutEnv) checkLimit() {
	all := s.open(s.inbound()[0], s.outbound()[0])
	for i, flag := range []string{"--rate-out", "--rate-in"} {
		s.download(s.awaitShortcuts(all, true)[i])
		s.Heddle(s.home, "endpoint", "update", s.network, flag, "20mbit")

		begun := time.Now()
		s.download(all[i])
		if mbit := 8e-6 * harness.DownloadSize / time.Since(begun).Seconds(); mbit > 40 { // beside the burst
			s.T.Errorf("with %s 20mbit, an open connection gets %.0f Mbit/s", flag, mbit)
		}
		s.Heddle(s.home, "endpoint", "update", s.network, flag, "unlimited")
	}
}

func (s shortcutEnv) checkDrain() {
	all := s.awaitShortcuts(s.open(only("tcp", s.inbound())...), true)
	s.CheckOutput(s.home, "heddle endpoint drain plain --grace 1s 2>&1", "4 connections to plain")

	for i, conn := range s.awaitShortcuts(all, true) {
		if i%2 == 0 {
			s.Must(conn.(*net.TCPConn).SetLinger(0))
		}
		conn.Close()
	}
	s.Heddle(s.home, "endpoint", "drain", s.network)
	for _, h := range []*lab.Host{s.manager, s.home} {
		s.WaitFor(testenv.Timeout, "conntrack sees the connections end", func(context.Context) error {
			if table := s.inRouter(h, "cat /proc/net/nf_conntrack"); strings.Contains(table, "ESTABLISHED") {
				return fmt.Errorf("%s has:\n%s", h.Name(), table)
			}
			return nil
		})
	}
	s.Heddle(s.home, "endpoint", "activate", s.network)
}

func (s shortcutEnv) checkEgressIP() {
	s.Sh(s.manager, "heddle egress create out --network plain --node n1")
	checkSource := func(_, source string, err error) error {
		if source != s.manager.Addr().String() && source != s.manager.Addr6().String() {
			return fmt.Errorf("the server sees %q instead of the egress IP: %v", source, err)
		}
		return nil
	}
	for _, path := range s.outbound() {
		s.WaitFor(testenv.Timeout, path.String(), func(context.Context) error { return checkSource(path.Request()) })
	}

	for _, conn := range s.awaitShortcuts(s.open(s.outbound()...), true) {
		s.Must(checkSource(harness.RequestOn(conn)))
	}
	s.checkStops(only("tcp", s.outbound()), "heddle egress rm out")
}

// A virtual machine's source guard must see every frame, so its connections stay with the router.
func (s shortcutEnv) checkVirtualMachine() {
	vm := s.Attach(s.home, "vm", s.network, "--tap", "tap0", "-p", "8090:80", "-p", "8090:80/udp")
	s.Sh(s.home, "ip netns add guest")
	defer s.Sh(s.home, "heddle detach vm --grace 0; ip netns del guest")
	harness.VMEnv{Env: s.Env}.Boot(s.home, vm, "eth0")
	s.ServeEcho(s.home, "guest")

	out := s.outbound()[0]
	out.NS = harness.NetnsPath(s.home, "guest")
	s.awaitShortcuts(s.open(s.ClientConn("tcp", s.home.Addr(), 8090), out), false)
	s.ask(s.open(s.ClientConn("udp", s.home.Addr(), 8090)), 100)
}

func (s shortcutEnv) checkEncrypted() {
	sealed := newShortcutEnv(s.IngressEnv, "sealed", 8081, "--encrypted")
	sealed.checkEveryPath()

	// The backend's name is in its replies, which leave home only for the ingress node.
	for name, env := range map[string]shortcutEnv{"plain": s, "sealed": sealed} {
		stop := s.StartCapture(name+" "+s.Client.Addr().String(), s.home)
		env.awaitShortcuts(env.open(s.ClientConns(env.port, s.manager)...), true)
		if seen := stop(); (seen.Found == 0) != (name == "sealed") {
			s.T.Errorf("the underlay shows this of network %s: %+v", name, seen)
		}
	}
}

func (s shortcutEnv) checkOtherDaemons(previous string) {
	all := s.awaitShortcuts(s.open(s.everyPath()...), true)
	s.RestartDaemon(s.home)
	s.awaitShortcuts(all, true)

	s.home.Install(previous)
	s.RestartDaemon(s.home)
	s.awaitShortcuts(all, true)
	s.download(all[0])
	s.InstallThisBuild(s.home)
	s.RestartDaemon(s.home)
	s.awaitShortcuts(all, true)

	s.WriteFile(s.home, "/run/off.toml", "fast-path = false\n")
	turnOff := func() {
		s.RestartWithFlags(s.home, "--config", "/run/off.toml")
		s.AwaitRecovered(s.home)
		s.awaitShortcuts(all, false)
	}
	turnOff()
	s.AwaitPrints(s.home, fmt.Sprintf("heddle trace -v plain %s", s.Client.Addr()), "no shortcuts: fast-path is false")
	s.RestartDaemon(s.home)
	s.awaitShortcuts(all, true)

	turnOff()
	s.checkDocumentedCleanup()
}

// checkDocumentedCleanup runs the manual's commands for the settings that outlast the fast path.
func (s shortcutEnv) checkDocumentedCleanup() {
	page, err := os.ReadFile("../../../docs/sizing.md")
	s.Must(err)
	_, section, _ := strings.Cut(string(page), "### Turn the fast path off\n")
	_, script, _ := strings.Cut(section, "```sh\n")
	script, _, _ = strings.Cut(script, "```")

	const remains = `sh -c 'cd /proc/sys/net/netfilter; cat *be_liberal *invalid_rst *unacknowledged; tc filter show dev uplink egress' | xargs`
	before := s.inRouter(s.home, remains)
	s.Sh(s.home, script)
	if after := s.inRouter(s.home, remains); after != "0 0 300" || before == after {
		s.T.Errorf("the documented commands have turned %q into %q", before, after)
	}
	s.ask(s.open(s.everyPath()...), 20)
}
