//go:build linux

package services

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Workloads resolve each other's names, on the same host and across hosts, from attach until
// detach.
//
//heddle:tier core
func TestWorkloadDNS(t *testing.T) {
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net := env.CreateNetwork(a, "--ipv6")
	near := env.Attach(a, "near", net)
	const long = "kafka-0.kafka-headless.production-eu-west-1.svc.cluster.example.com"
	far := env.Attach(b, "Far", net, "--alias", "db", "--alias", long)
	env.CheckResolves(a, "near", "far", far)
	env.CheckResolves(a, "near", long, far)
	env.CheckResolves(a, "near", "db."+net, far)
	env.CheckResolves(b, "Far", "near.heddle.internal", near)
	env.CheckResolves(b, "Far", "near."+net+".heddle.internal", near)
	env.CheckResolves(a, "near", "nobody.heddle.internal")
	for _, at := range []string{gateway(near.IPv4), gateway(near.IPv6)} {
		env.CheckDNSAnswer(a, "near", "NOERROR "+far.IPv4.Addr().String(), "-server", at, "far")
		env.CheckDNSAnswer(a, "near", "NOERROR "+far.IPv6.Addr().String(), "-server", at, "-tcp", "-type", "AAAA", "far")
	}
	env.CheckDNSAnswer(a, "near", "NOERROR Far."+net+".heddle.internal.", "-type", "PTR", reverseName(far.IPv4.Addr()))
	env.CheckDNSAnswer(a, "near", "NXDOMAIN", "far.other.heddle.internal")
	if out := env.Heddle(b, "resolve", "NEAR", "--network", net); out != near.IPv4.Addr().String()+"\n"+near.IPv6.Addr().String() {
		t.Errorf("resolve printed %q", out)
	}
	env.HeddleFails(b, 1, []string{"name nobody not found", "endpoint ls"}, "resolve", "nobody", "--network", net)
	if out := env.Heddle(a, "run", "--network", net, "--", "getent", "ahostsv4", "far"); !strings.HasPrefix(out, far.IPv4.Addr().String()+" ") {
		t.Errorf("getent under heddle run printed %q", out)
	}
	if out, err := a.Output(t.Context(), "grep", "-c", "heddle", "/etc/resolv.conf"); err == nil {
		t.Errorf("the host's resolv.conf mentions heddle %s times", strings.TrimSpace(out))
	}
	if out, err := a.Output(t.Context(), "sh", "-c", "for n in $(ls /run/netns | grep heddle-); do ip netns exec $n grep port=53 /proc/net/nf_conntrack; done; true"); err != nil || out != "" {
		t.Errorf("DNS queries created conntrack entries: %s %v", out, err)
	}
	env.Heddle(b, "detach", "Far")
	gone := time.Now()
	env.WaitFor(testenv.Timeout, "the name no longer resolves", func(ctx context.Context) error {
		if got := env.QueryDNS(a, "near", "db.heddle.internal"); got != "NXDOMAIN" {
			return fmt.Errorf("%s after %s: %s", "db", time.Since(gone), got)
		}
		return nil
	})
}

// gateway returns the first host address of a subnet.
func gateway(p netip.Prefix) string { return p.Masked().Addr().Next().String() }

// reverseName returns the reverse DNS name of an IPv4 address.
func reverseName(a netip.Addr) string {
	b := a.As4()
	return fmt.Sprintf("%d.%d.%d.%d.in-addr.arpa", b[3], b[2], b[1], b[0])
}

// A service's name resolves to its virtual IP or, with --endpoint-mode dnsrr, to its active
// backends. A backend that is no longer active is removed from DNS.
//
//heddle:tier core
func TestServiceDNS(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net := env.CreateNetwork(a)
	env.Attach(a, "client", net)
	vip := env.Heddle(a, "service", "create", "-q", "shop", "--network", net, "--port", "http:80:8080")
	env.Heddle(a, "service", "create", "-q", "flat", "--network", net, "--port", "http:80:8080", "--endpoint-mode", "dnsrr")
	t.Cleanup(func() {
		for _, s := range []string{"shop", "flat"} {
			_, _ = env.Do(context.Background(), a, "service", "rm", net+"/"+s)
		}
	})
	s := env.InspectService(a, vip)
	one := env.Attach(a, "one", net, "--service", "flat").IPv4.Addr().String()
	two := env.Attach(b, "two", net, "--service", "flat").IPv4.Addr().String()
	env.WaitFor(testenv.Timeout, "the services resolve", func(context.Context) error {
		for _, name := range []string{"shop", "tasks.shop", "flat"} {
			if got := env.QueryDNS(a, "client", name); strings.HasPrefix(got, "NXDOMAIN") {
				return fmt.Errorf("%s is %s", name, got)
			}
		}
		return nil
	})
	both := []string{one, two}
	slices.Sort(both)
	env.CheckDNSAnswer(a, "client", "NOERROR "+s.VIPs[0].String(), "shop")
	env.CheckDNSAnswer(a, "client", "NOERROR", "tasks.shop")
	env.CheckDNSAnswer(a, "client", "NOERROR "+strings.Join(both, " "), "flat")
	env.CheckDNSAnswer(a, "client", "NOERROR "+strings.Join(both, " "), "tasks.flat."+net+".heddle.internal")
	env.CheckDNSAnswer(a, "client", fmt.Sprintf("NOERROR 0 1 80 shop.%s.heddle.internal.", net), "-type", "SRV", "_http._tcp.shop")
	env.CheckDNSAnswer(a, "client", fmt.Sprintf("NOERROR 0 1 8080 one.%[1]s.heddle.internal. 0 1 8080 two.%[1]s.heddle.internal.", net), "-type", "SRV", "_http._tcp.flat")
	if warning := env.HeddleStderr(b, "detach", "two"); strings.Contains(warning, "did not acknowledge") {
		env.WaitFor(testenv.Timeout, "the detach reaches the client's node", func(context.Context) error {
			if got := env.QueryDNS(a, "client", "flat"); got != "NOERROR "+one {
				return errors.New(got)
			}
			return nil
		})
	}
	env.CheckDNSAnswer(a, "client", "NOERROR "+one, "flat")
}

// backendLifetime records when a backend's attach finished, and when its detach started and
// finished.
type backendLifetime struct {
	ip                            string
	attached, detaching, detached time.Time
}

// While backends attach and detach, no DNS response contains an address that has been gone for
// longer than the TTL, or omits one that has existed for longer.
func TestDNSIsNeverStale(t *testing.T) {
	env := harness.SharedCluster(t)
	a := env.Host(3)
	network := env.CreateNetwork(a)
	client := env.Attach(a, "client", network)
	env.Heddle(a, "service", "create", "-q", "flat", "--network", network, "--endpoint-mode", "dnsrr")
	t.Cleanup(func() { _, _ = env.Do(context.Background(), a, "service", "rm", network+"/flat") })
	env.WaitFor(testenv.Timeout, "the service resolves", func(context.Context) error {
		if got := env.QueryDNS(a, "client", "flat"); got != "NOERROR" {
			return errors.New(got)
		}
		return nil
	})

	churn, stop := context.WithTimeout(t.Context(), 6*time.Second)
	defer stop()
	var lifetimes [2][]backendLifetime
	var wg sync.WaitGroup
	for i, lifetime := range []time.Duration{100 * time.Millisecond, 2500 * time.Millisecond} {
		h := env.Host(4 + i)
		wg.Go(func() {
			for n := 0; churn.Err() == nil; n++ {
				name := fmt.Sprint("comes", i, "-", n)
				if _, err := env.Do(t.Context(), h, "attach", name, "--network", network, "--service", "flat"); err != nil {
					t.Error(err)
					return
				}
				l := backendLifetime{ip: env.Endpoint(h, name).IPv4.Addr().String(), attached: time.Now()}
				select { // keep it attached for a while
				case <-churn.Done():
				case <-time.After(lifetime):
				}
				l.detaching = time.Now()
				if _, err := env.Do(t.Context(), h, "detach", name); err != nil {
					t.Error(err)
				}
				l.detached = time.Now()
				lifetimes[i] = append(lifetimes[i], l)
			}
		})
	}
	type answer struct {
		sent, received time.Time
		ips            []string
	}
	var received []answer
	err := lab.InNetNS(a.Path("/run/netns/client"), func() error {
		c, err := dns.Dial("udp", net.JoinHostPort(gateway(client.IPv4), "53"))
		if err != nil {
			return err
		}
		defer c.Close()
		pace := time.NewTicker(time.Millisecond) // a fast machine would exceed a workload's limit of queries
		defer pace.Stop()
		for ; churn.Err() == nil; <-pace.C {
			got := answer{sent: time.Now()}
			r, _, err := (&dns.Client{Timeout: testenv.Timeout}).ExchangeWithConn(new(dns.Msg).SetQuestion("flat.", dns.TypeA), c)
			if err != nil {
				return err
			}
			got.received = time.Now()
			for _, rr := range r.Answer {
				got.ips = append(got.ips, rr.(*dns.A).A.String())
			}
			received = append(received, got)
		}
		return nil
	})
	wg.Wait()
	if err != nil || len(received) < 100 {
		t.Fatalf("got %d DNS responses, %v; want at least 100", len(received), err)
	}
	const ttl = 2 * time.Second // the TTL
	all := slices.Concat(lifetimes[:]...)
	for _, got := range received {
		for _, ip := range got.ips { // several backends may have had the address
			if !slices.ContainsFunc(all, func(l backendLifetime) bool { return l.ip == ip && got.received.Sub(l.detached) <= ttl }) {
				t.Fatalf("a response contains %s, which has been gone for more than %s", ip, ttl)
			}
		}
		for _, l := range all {
			if got.sent.Sub(l.attached) > ttl && got.received.Before(l.detaching) && !slices.Contains(got.ips, l.ip) {
				t.Fatalf("%s after %s was attached, the response is %v", got.sent.Sub(l.attached), l.ip, got.ips)
			}
		}
	}
	t.Logf("%d responses while %d backends attached and detached", len(received), len(all))
}

// A workload that floods the DNS server loses only its own queries.
func TestDNSFloodIsolation(t *testing.T) {
	env := harness.SharedCluster(t)
	a := env.Host(4)
	net := env.CreateNetwork(a)
	loud := env.Attach(a, "loud", net)
	env.Attach(a, "quiet", net)
	flood, err := a.Start(lab.Command{Args: harness.InNetns("loud", probe.Args("load", "-rate", "100000", "-for", "5s", gateway(loud.IPv4), "quiet."+zone.Domain))})
	if err != nil {
		t.Fatal(err)
	}
	output, err := os.Create(filepath.Join(t.TempDir(), "asked"))
	if err != nil {
		t.Fatal(err)
	}
	querier, err := a.Start(lab.Command{Args: harness.InNetns("quiet", probe.Args("ask", "-every", "5ms", "-wait", "1s", "loud."+zone.Domain)), Stdout: output, Stderr: output})
	if err != nil {
		t.Fatal(err)
	}
	if err := flood.Wait(t.Context()); err != nil {
		t.Error(err)
	}
	_ = querier.Signal(2)
	err = querier.Wait(t.Context())
	out, _ := os.ReadFile(output.Name())
	if t.Logf("%s", out); err != nil {
		t.Error(err)
	}
}

// A workload on two networks resolves names in both, and prefers the network that has its default
// route. Other names are forwarded to the host's resolvers, even on loopback, unless the workload
// is only on internal networks.
func TestDNSWithMultipleNetworks(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	env.MarkModified(a)
	for _, n := range []string{"names-blue", "names-red"} {
		env.Heddle(a, "network", "create", n)
	}
	env.Heddle(a, "network", "create", "names-shut", "--internal")
	t.Cleanup(func() {
		for _, n := range []string{"names-blue", "names-red", "names-shut"} {
			_, _ = env.Do(context.Background(), a, "network", "rm", n)
		}
	})
	env.Attach(a, "client", "names-red")
	env.Attach(b, "both", "names-red")
	env.Heddle(b, "network", "connect", "names-blue", "both")
	inRed, inBlue := env.Heddle(b, "resolve", "both", "--network", "names-red"), env.Heddle(b, "resolve", "both", "--network", "names-blue")
	redOnly := env.Attach(b, "red-only", "names-red").IPv4.Addr().String()
	env.CheckDNSAnswer(a, "client", "NOERROR "+inRed, "both")
	env.Heddle(a, "network", "connect", "names-blue", "client")
	env.CheckDNSAnswer(a, "client", "NOERROR "+inBlue, "both") // blue takes precedence over red
	env.CheckDNSAnswer(a, "client", "NOERROR "+inRed, "both.names-red")
	env.CheckDNSAnswer(a, "client", "NOERROR "+redOnly, "red-only")
	env.Attach(a, "shut", "names-shut")
	env.CheckDNSAnswer(a, "shut", "NXDOMAIN", "both.heddle.internal")

	log, err := os.CreateTemp(t.TempDir(), "names")
	if err != nil {
		t.Fatal(err)
	}
	server, err := a.Start(lab.Command{Args: probe.Args("nameserver"), Stdout: log, Stderr: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Kill() })
	env.Sh(a, "cp /etc/resolv.conf /run/resolv.conf.before; printf 'search corp.example\\nnameserver 127.0.0.53\\n' > /etc/resolv.conf")
	t.Cleanup(func() { _ = a.Run(context.Background(), "cp", "/run/resolv.conf.before", "/etc/resolv.conf") })
	env.WaitFor(testenv.Timeout, "queries are forwarded to the host's resolver", func(context.Context) error {
		if got := env.QueryDNS(a, "client", "out.example"); got != "NOERROR 192.0.2.53" {
			return errors.New(got)
		}
		return nil
	})
	env.WaitFor(testenv.Timeout, "the host's search domain applies", func(ctx context.Context) error {
		found, err := env.Getent(ctx, a, "client", "ahostsv4", "db1")
		if err == nil && !slices.Equal(found, []string{"192.0.2.53"}) {
			err = fmt.Errorf("resolved to %s", found)
		}
		return err
	})
	env.CheckDNSAnswer(a, "shut", "NXDOMAIN", "secret.example")
	env.CheckDNSAnswer(a, "client", "NXDOMAIN", "nobody.names-red.heddle.internal")
	env.CheckDNSAnswer(a, "client", "NOERROR 192.0.2.53", "last.example")
	sent, err := os.ReadFile(log.Name())
	if err != nil || !strings.Contains(string(sent), "last.example.") || !strings.Contains(string(sent), "db1.corp.example.") || strings.Contains(string(sent), "secret") || strings.Contains(string(sent), "nobody") {
		t.Errorf("the host's resolver received queries for %s (%v)", sent, err)
	}
}

// DNS queries sent while the daemon is restarting are answered once it is back.
func TestRestartLosesNoDNSQueries(t *testing.T) {
	harness.Parallel(t)
	env := harness.SharedCluster(t)
	a, b := env.Host(4), env.Host(5)
	net := env.CreateNetwork(a)
	env.Attach(a, "asker", net)
	far := env.Attach(b, "far", net)

	// A killed daemon cannot finish the query that it has just read, so these begin after the kill.
	for range 3 {
		env.Must(a.KillDaemon())
		checkQueriesDuring(env, a, far.IPv4.Addr(), func() { env.Must(a.StartDaemon()) })
	}
	checkQueriesDuring(env, a, far.IPv4.Addr(), func() {
		env.Must(a.StopDaemon())
		env.Must(a.StartDaemon())
	})
}

// checkQueriesDuring checks that asker gets far's address for all its queries: 40 before action, and those during it.
func checkQueriesDuring(env harness.Env, h *lab.Host, want netip.Addr, action func()) {
	env.T.Helper()
	const sent = `ip netns exec asker awk '/^Udp:/ { n = $5 } END { print n }' /proc/net/snmp`
	before := env.Stdout(h, sent)
	output, err := os.CreateTemp(env.T.TempDir(), "ask")
	env.Must(err)
	defer output.Close()
	p, err := h.Start(lab.Command{Args: harness.InNetns("asker", probe.Args("ask", "-every", "5ms", "far.heddle.internal")), Stdout: output, Stderr: output})
	env.Must(err)
	env.AwaitShell(h, fmt.Sprintf(`test "$(%s)" -ge $((%s + 40))`, sent, before))

	action()

	_ = p.Signal(2)
	err = p.Wait(env.T.Context())
	out, _ := os.ReadFile(output.Name())
	if err != nil || !strings.Contains(string(out), "[NOERROR "+want.String()+":") {
		env.T.Errorf("DNS queries were lost or answered wrongly: %s (%v)", out, err)
	}
	env.T.Logf("%s", out)
}
