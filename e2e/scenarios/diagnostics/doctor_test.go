//go:build linux

package diagnostics

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// loadNftRules loads third-party nftables rules on a host.
func loadNftRules(env harness.Env, h *lab.Host, text string) {
	env.T.Helper()
	env.Sh(h, "printf '%s' '"+text+"' | nft -f -")
}

// startDoctorCluster returns a cluster of two hosts, each with a workload in the same network.
func startDoctorCluster(t *testing.T) (env harness.Env, a, b *lab.Host) {
	env = harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	a, b = env.Host(1), env.Host(2)
	env.StartResolvers(a, b)
	net := env.CreateNetwork(a, "--ipv6")
	env.Attach(a, "web", net)
	env.Attach(b, "db", net)
	return env, a, b
}

//heddle:tier core
func TestDoctorFindsNothing(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	env.StartResolvers(env.Hosts()...)
	for _, h := range env.Hosts() {
		env.AwaitHealthy(h, "without networks")
	}
	a, b := env.Host(1), env.Host(2)
	net := env.CreateNetwork(a, "--ipv6")
	env.Attach(a, "web", net)
	env.Attach(b, "db", net)
	env.Attach(b, "self", net, "--host")
	sealed := env.CreateNetwork(a, "--encrypted")
	env.Attach(a, "safe", sealed)
	env.Attach(b, "vault", sealed)
	env.AwaitHealthy(a, "with workloads")
	env.AwaitHealthy(b, "with workloads and a host endpoint")
	out := env.Heddle(a, "doctor", "-v")
	for _, words := range []string{"VXLAN: workloads on n2 are reachable", "checksum offload inside VXLAN works with n2", "full-size packets reach n2", "objects match the desired state", "WireGuard: workloads on n2 are reachable"} {
		if !strings.Contains(out, words) {
			t.Errorf("the output does not contain %q:\n%s", words, out)
		}
	}
}

// Doctor reports conflicts with third-party rules, settings and services, and its suggested
// commands fix them.
func TestDoctorFixesThirdPartyConflicts(t *testing.T) {
	harness.Parallel(t)
	env, a, b := startDoctorCluster(t)
	fix := func(f cluster.Finding) {
		t.Helper()
		line, _, _ := strings.Cut(f.Mend, "   # ")
		t.Logf("%s: %s → %s", f.Name, f.Found, line)
		_ = a.Run(t.Context(), "sh", "-c", line) // may end by reloading a service that the lab lacks
	}

	loadNftRules(env, a, "table inet other {\nchain in { type filter hook input priority 0;\nudp dport 4789 drop\n}\n}\n")
	env.Sh(a, "cp $(command -v sleep) /run/NetworkManager && mkdir -p /etc/NetworkManager/conf.d /etc/systemd/network && (/run/NetworkManager 300 >/dev/null 2>&1 &)")
	env.Sh(a, "cp $(command -v sleep) /run/systemd-networkd && (/run/systemd-networkd 300 >/dev/null 2>&1 &)")
	env.Sh(a, `printf '[Match]\nName=*\n[Network]\nDHCP=yes\n' > /etc/systemd/network/50-all.network`)
	env.AwaitFinding(a, "firewall", "problem", "a rule in the chain `inet other in` drops incoming traffic to 4789/udp")
	d := env.Doctor(a)
	env.MustFind(d, "port 4789/udp", "problem", "web gets no ICMP, TCP or UDP reply from db on n2")
	env.AwaitFinding(b, "port 4789/udp", "problem", "db gets no ICMP, TCP or UDP reply from web on n1")
	fix(env.MustFind(d, "NetworkManager", "warning", "not marked as unmanaged"))
	fix(env.MustFind(d, "systemd-networkd", "problem", "/etc/systemd/network/50-all.network also matches heddle's interfaces"))
	fix(env.MustFind(d, "firewall", "problem", ""))
	env.AwaitHealthy(a, "after the suggested fixes")
	env.AwaitHealthy(b, "after the suggested fixes on its peer")

	// Simulate a NIC that corrupts checksums inside VXLAN, by dropping TCP segments with options.
	// All segments that the kernel sends have them.
	loadNftRules(env, b, "table ip spoil {\nchain in { type filter hook prerouting priority -500;\nudp dport 4789 @th,312,8 6 @th,496,4 != 5 drop\n}\n}\n")
	env.AwaitFinding(a, "checksums", "problem", "TCP traffic from web to db on n2")
	env.Sh(b, "nft delete table ip spoil")
	env.AwaitHealthy(a, "without the broken NIC")
	env.Sh(a, "rm /etc/NetworkManager/conf.d/heddle.conf /etc/systemd/network/00-heddle.network") // written by the suggested commands
}

// hostFault is a misconfiguration of one host, on which all of its commands run.
type hostFault struct {
	name         string
	host         *lab.Host
	symptomCheck string // succeeds without the fault and fails with it
	inject       string
	finding      string // name of doctor's finding, whose text must contain wantText
	wantText     string
	placeholder  string // WORD=TEXT: value for a placeholder in the suggested command
}

// All faults are injected at once, and a single run of doctor on each host must report them. The
// suggested commands must restore connectivity. A new fault that cuts off workloads needs its own
// workloads.
func TestDoctorReportsSimultaneousFaults(t *testing.T) {
	harness.Parallel(t)
	env, a, b := startDoctorCluster(t)
	db := env.Endpoint(b, "db")
	net := db.Network
	page := func(host string) string { return "timeout 2 busybox wget -q -O /dev/null http://" + host + "/hostname" }
	attach := func(h *lab.Host, workload string, flags ...string) string {
		return env.Attach(h, workload, net, flags...).IPv4.Addr().String()
	}
	attach(a, "self", "--host")
	far, taken, walled := attach(b, "far"), attach(b, "taken"), attach(b, "walled")
	env.Heddle(a, "service", "create", "shop", "--network", net, "--port", "80")
	t.Cleanup(func() { _, _ = env.Do(context.Background(), a, "service", "rm", "shop") })
	attach(a, "till", "--service", "shop")
	env.Heddle(a, "network", "create", "tiny", "--subnet", "10.99.0.0/30")
	t.Cleanup(func() { _, _ = env.Do(context.Background(), a, "network", "rm", "tiny") })
	env.Sh(b, "ip netns exec taken busybox httpd -p 80 -h /etc")
	env.Sh(a, "ip netns exec till busybox httpd -p 80 -h /etc")

	faults := []hostFault{
		{"a blackhole route on the host", a, "ping -c 1 -W 1 " + far, "ip route add blackhole " + far, "routes", "`blackhole " + far + "/32` drops traffic from self to network " + net, ""},
		{"an unreachable route in a workload", a, netnsPrefix("web") + "ping -c 1 -W 1 " + far, netnsPrefix("web") + "ip route add unreachable " + far, "routes", "drops traffic from web to", ""},
		{"a workload's address on the host", a, page(taken), "ip addr add " + taken + "/32 dev eth0", "workloads' addresses", taken + " on eth0, which is also the address of taken on n2", ""},
		{"a service without a working backend", a, netnsPrefix("web") + page("shop"), "kill $(pidof busybox)", "services", "service shop in network " + net + " has no working backend: till on n1 does not accept connections", "PROGRAM=busybox httpd -p 80 -h /etc"},
		{"a full subnet", a, "heddle attach more --network tiny && heddle detach more", "heddle attach only --network tiny", "subnets", "network tiny has no free address in 10.99.0.0/30", ""},
		{"one of two resolvers is down", a, netnsPrefix("web") + "timeout 1 getent hosts out.example", "sed -i '1i nameserver 192.0.2.1' /etc/resolv.conf", "name servers", "192.0.2.1 in /etc/resolv.conf is not working (no answer)", ""},

		{"a workload's own firewall", b, netnsPrefix("db") + "ping -c 1 -W 1 " + walled, netnsPrefix("walled") + "nft 'table inet own { chain in { type filter hook input priority 0; policy drop; }; }'", "workloads", "walled does not respond, even to its own host", ""},
		{"a drop rule outside table inet filter", b, "busybox nc -w 1 " + a.Addr().String() + " 5378 </dev/null", "nft 'table ip other { chain out { type filter hook output priority 0; tcp dport 5378 drop; }; }'", "firewall", "`ip other out` drops outgoing traffic to 5378/tcp", ""},
		{"the only resolver is down", b, netnsPrefix("db") + "timeout 1 getent hosts out.example", "echo nameserver 192.0.2.1 > /etc/resolv.conf", "name servers", "workloads cannot resolve external names", "ADDRESS=127.0.0.53"},
	}
	awaitAll := func(when string, works bool) {
		t.Helper()
		var wg sync.WaitGroup
		for _, f := range faults {
			wg.Go(func() {
				env.WaitFor(testenv.Timeout, f.name+" "+when, func(ctx context.Context) error {
					if err := f.host.Run(ctx, "sh", "-c", f.symptomCheck); (err == nil) != works {
						return fmt.Errorf("`%s`: %v", f.symptomCheck, err)
					}
					return nil
				})
			})
		}
		wg.Wait()
	}
	awaitAll("is absent", true)
	for _, f := range faults {
		env.Sh(f.host, f.inject)
	}
	awaitAll("is present", false)
	fix := map[string]string{}
	for _, h := range []*lab.Host{a, b} {
		env.WaitFor(testenv.Timeout, "doctor reports all faults on "+h.Name(), func(context.Context) (err error) {
			d := env.Doctor(h)
			for _, f := range faults {
				i := slices.IndexFunc(d.Findings, func(got cluster.Finding) bool {
					return got.Name == f.finding && strings.Contains(got.Found, f.wantText)
				})
				switch {
				case f.host != h:
				case i < 0:
					err = errors.Join(err, fmt.Errorf("%s: no finding of check %s contains %q", f.name, f.finding, f.wantText))
				default:
					fix[f.name] = d.Findings[i].Mend
				}
			}
			if err != nil {
				err = fmt.Errorf("%w in %+v", err, d.Findings)
			}
			return err
		})
	}
	for _, f := range faults {
		line := fix[f.name]
		if word, text, ok := strings.Cut(f.placeholder, "="); ok {
			line = strings.Replace(line, word, text, 1)
		}
		t.Logf("%s: %s", f.name, line)
		env.Sh(f.host, line)
	}
	awaitAll("is fixed", true)
	env.Heddle(a, "detach", "only")
	env.AwaitHealthy(a, "after the suggested fixes")
	env.AwaitHealthy(b, "after the suggested fixes")
}

// netnsPrefix returns the prefix that runs a shell command in a workload's namespace.
func netnsPrefix(workload string) string { return "ip netns exec " + workload + " " }

// Doctor checks the underlay path between two hosts: MTU, rp_filter and reachability.
func TestDoctorChecksUnderlay(t *testing.T) {
	harness.Parallel(t)
	env, a, b := startDoctorCluster(t)
	if err := env.SetMTU(b, 1400); err != nil {
		t.Fatal(err)
	}
	env.AwaitFinding(a, "link MTU", "ok", "1500 here and 1400 on n2")
	env.AwaitFinding(b, "link MTU", "ok", "1400 here and 1500 on n1")
	env.Sh(b, "ip link set eth0 mtu 1500")                                // the switch port stays at 1400
	env.AwaitFinding(a, "path MTU", "ok", "overlay networks adapt to it") // to 1404, because a veth has room for a VLAN tag
	if err := env.SetMTU(b, 1500); err != nil {
		t.Fatal(err)
	}
	env.AwaitHealthy(a, "with equal MTUs")

	env.Sh(a, "sysctl -qw net.ipv4.conf.eth0.rp_filter=1")
	env.AwaitHealthy(a, "with a strict rp_filter that drops nothing")
	env.Sh(a, "ip link add side type bridge && ip link set side up && ip route add "+b.Addr().String()+" dev side")
	f := env.AwaitFinding(a, "rp_filter", "problem", "strict on eth0, but replies to n2 ("+b.Addr().String()+") are routed through side")
	if f.Mend != "sysctl -w net.ipv4.conf.eth0.rp_filter=2" {
		t.Errorf("got the suggested fix %q", f.Mend)
	}
	env.Sh(a, "ip link del side")

	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	env.AwaitFinding(a, "peers", "problem", "n2 is unreachable on all ports")
	d := env.Doctor(b)
	if !slices.ContainsFunc(d.Findings, func(f cluster.Finding) bool {
		return f.Name == "daemon" && f.Verdict == "problem" && strings.Contains(f.Found, "cannot connect to the heddle daemon")
	}) || len(d.Findings) < 6 {
		t.Errorf("without a daemon: %+v", d.Findings)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.AwaitHealthy(a, "with all daemons")
	env.AwaitHealthy(b, "with its daemon")
}

// If a foreign interface has the name of an endpoint's interface, doctor reports it and shows the
// pending change.
func TestDoctorShowsDrift(t *testing.T) {
	harness.Parallel(t)
	env, a, _ := startDoctorCluster(t)
	if err := a.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Sh(a, "ip -n web link del eth0 && ip -n web link add eth0 type bridge")
	if err := a.ContinueDaemon(); err != nil {
		t.Fatal(err)
	}
	env.AwaitFinding(a, "kernel state", "problem", "link eth0 already exists in namespace web and is not managed by heddle")
	rows := env.Doctor(a).Drift
	if len(rows) != 1 || rows[0].What != "link" || rows[0].Found != "missing" || !strings.Contains(rows[0].Do, "add link") || !strings.Contains(rows[0].Do, "peer web/eth0") {
		t.Errorf("drift: %+v", rows)
	}
	env.Sh(a, "ip -n web link del eth0")
	env.WaitFor(35*time.Second, "the interface is recreated", func(ctx context.Context) error { return a.Run(ctx, "ip", "-n", "web", "addr", "show", "eth0") })
	env.AwaitHealthy(a, "without the conflicting interface")
	if n := env.Doctor(a).Repaired["link"]; n == 0 {
		t.Error("the repair was not counted")
	}
}
