//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// examine runs heddle doctor on a host and checks that the exit code matches the findings.
func (w world) examine(h *lab.Host) (d cluster.Diagnosis) {
	w.t.Helper()
	out, err := h.Output(w.t.Context(), "heddle", "doctor", "--format", "json")
	if jerr := json.Unmarshal([]byte(out), &d); jerr != nil {
		w.t.Fatalf("%v, %v: %q", err, jerr, out)
	}
	code := 0
	if e, is := errors.AsType[*lab.ExitError](err); is {
		code = e.Code
	}
	bad := slices.ContainsFunc(d.Findings, func(f cluster.Finding) bool { return f.Verdict == "problem" })
	if want := map[bool]int{true: 1, false: 0}[bad]; code != want {
		w.t.Errorf("%s: the exit code is %d, want %d", h.Name(), code, want)
	}
	return d
}

// inOrder waits until doctor reports no problem, warning, suggestion or drift.
func (w world) inOrder(h *lab.Host, when string) {
	w.t.Helper()
	w.inOrderWithin(8*time.Second, h, when)
}

func (w world) inOrderWithin(d time.Duration, h *lab.Host, when string) {
	w.t.Helper()
	w.soon(d, h.Name()+" is healthy "+when, func(context.Context) error {
		d := w.examine(h)
		var errs []error
		for _, f := range d.Findings {
			if f.Verdict != "ok" || f.Mend != "" {
				errs = append(errs, fmt.Errorf("%+v", f))
			}
		}
		for _, row := range d.Drift {
			errs = append(errs, fmt.Errorf("%+v", row))
		}
		return errors.Join(errs...)
	})
}

// finds waits for a finding with the given name and verdict whose text contains word, and returns
// it.
func (w world) finds(h *lab.Host, name, verdict, word string) (found cluster.Finding) {
	w.t.Helper()
	w.soon(testenv.Timeout, h.Name()+" finds "+name, func(context.Context) error {
		d := w.examine(h)
		i := slices.IndexFunc(d.Findings, func(f cluster.Finding) bool {
			return f.Name == name && f.Verdict == verdict && strings.Contains(f.Found, word)
		})
		if i < 0 {
			return fmt.Errorf("no %s contains %q: %+v", verdict, word, d.Findings)
		}
		found = d.Findings[i]
		return nil
	})
	return found
}

// among returns the finding of d with the given name and verdict whose text contains word.
func (w world) among(d cluster.Diagnosis, name, verdict, word string) (f cluster.Finding) {
	w.t.Helper()
	i := slices.IndexFunc(d.Findings, func(f cluster.Finding) bool {
		return f.Name == name && f.Verdict == verdict && strings.Contains(f.Found, word)
	})
	if i < 0 {
		w.t.Fatalf("no %s of check %s contains %q: %+v", verdict, name, word, d.Findings)
	}
	return d.Findings[i]
}

// rules loads third-party nftables rules on a host.
func (w world) rules(h *lab.Host, text string) {
	w.t.Helper()
	w.sh(h, "printf '%s' '"+text+"' | nft -f -")
}

// haveNameServers runs a local resolver on each host, as most distributions do.
func (w world) haveNameServers(hosts ...*lab.Host) {
	w.t.Helper()
	for _, h := range hosts {
		if _, err := h.Start(lab.Command{Args: probe.Args("nameserver")}); err != nil {
			w.t.Fatal(err)
		}
		w.sh(h, "echo nameserver 127.0.0.53 > /etc/resolv.conf")
	}
}

// doctored returns a cluster of two hosts, each with a workload in the same network.
func doctored(t *testing.T) (w world, a, b *lab.Host) {
	w = start(t, cluster.Config{Managers: 1, Workers: 1})
	a, b = w.Host(1), w.Host(2)
	w.haveNameServers(a, b)
	net := w.network(a, "--ipv6")
	w.attach(a, "web", net)
	w.attach(b, "db", net)
	return w, a, b
}

func TestDoctorFindsNothing(t *testing.T) {
	t.Parallel()
	w := start(t, cluster.Config{Managers: 1, Workers: 1, Spare: 1})
	w.haveNameServers(w.Hosts()...)
	for _, h := range w.Hosts() {
		w.inOrder(h, "without networks")
	}
	a, b := w.Host(1), w.Host(2)
	net := w.network(a, "--ipv6")
	w.attach(a, "web", net)
	w.attach(b, "db", net)
	w.attach(b, "self", net, "--host")
	sealed := w.network(a, "--encrypted")
	w.attach(a, "safe", sealed)
	w.attach(b, "vault", sealed)
	w.inOrder(a, "with workloads")
	w.inOrder(b, "with workloads and a host endpoint")
	out := w.ok(a, "doctor", "-v")
	for _, words := range []string{"VXLAN: workloads on n2 are reachable", "checksum offload inside VXLAN works with n2", "full-size packets reach n2", "objects match the desired state", "WireGuard: workloads on n2 are reachable"} {
		if !strings.Contains(out, words) {
			t.Errorf("the output does not contain %q:\n%s", words, out)
		}
	}
}

// Doctor reports conflicts with third-party rules, settings and services, and its suggested
// commands fix them.
func TestDoctorFixesThirdPartyConflicts(t *testing.T) {
	t.Parallel()
	w, a, b := doctored(t)
	fix := func(f cluster.Finding) {
		t.Helper()
		line, _, _ := strings.Cut(f.Mend, "   # ")
		t.Logf("%s: %s → %s", f.Name, f.Found, line)
		_ = a.Run(t.Context(), "sh", "-c", line) // may end by reloading a service that the lab lacks
	}

	w.rules(a, "table inet other {\nchain in { type filter hook input priority 0;\nudp dport 4789 drop\n}\n}\n")
	w.sh(a, "cp $(command -v sleep) /run/NetworkManager && mkdir -p /etc/NetworkManager/conf.d /etc/systemd/network && (/run/NetworkManager 300 >/dev/null 2>&1 &)")
	w.sh(a, "cp $(command -v sleep) /run/systemd-networkd && (/run/systemd-networkd 300 >/dev/null 2>&1 &)")
	w.sh(a, `printf '[Match]\nName=*\n[Network]\nDHCP=yes\n' > /etc/systemd/network/50-all.network`)
	w.finds(a, "firewall", "problem", "a rule in the chain `inet other in` drops incoming traffic to 4789/udp")
	d := w.examine(a)
	w.among(d, "port 4789/udp", "problem", "web gets no ICMP, TCP or UDP reply from db on n2")
	w.finds(b, "port 4789/udp", "problem", "db gets no ICMP, TCP or UDP reply from web on n1")
	fix(w.among(d, "NetworkManager", "warning", "not marked as unmanaged"))
	fix(w.among(d, "systemd-networkd", "problem", "/etc/systemd/network/50-all.network also matches heddle's interfaces"))
	fix(w.among(d, "firewall", "problem", ""))
	w.inOrder(a, "after the suggested fixes")
	w.inOrder(b, "after the suggested fixes on its peer")

	// Simulate a NIC that corrupts checksums inside VXLAN, by dropping TCP segments with options.
	// All segments that the kernel sends have them.
	w.rules(b, "table ip spoil {\nchain in { type filter hook prerouting priority -500;\nudp dport 4789 @th,312,8 6 @th,496,4 != 5 drop\n}\n}\n")
	w.finds(a, "checksums", "problem", "TCP traffic from web to db on n2")
	w.sh(b, "nft delete table ip spoil")
	w.inOrder(a, "without the broken NIC")
	w.sh(a, "rm /etc/NetworkManager/conf.d/heddle.conf /etc/systemd/network/00-heddle.network") // written by the suggested commands
}

// hostFault is a misconfiguration of one host, on which all of its commands run.
type hostFault struct {
	name    string
	host    *lab.Host
	works   string // succeeds without the fault and fails with it
	make    string
	finding string // name of doctor's finding, whose text must contain says
	says    string
	fill    string // WORD=TEXT: value for a placeholder in the suggested command
}

// All faults are injected at once, and a single run of doctor on each host must report them. The
// suggested commands must restore connectivity. A new fault that cuts off workloads needs its own
// workloads.
func TestDoctorReportsSimultaneousFaults(t *testing.T) {
	t.Parallel()
	w, a, b := doctored(t)
	db := w.endpoint(b, "db")
	net := db.Network
	page := func(host string) string { return "timeout 2 busybox wget -q -O /dev/null http://" + host + "/hostname" }
	at := func(h *lab.Host, workload string, flags ...string) string {
		return w.attach(h, workload, net, flags...).IPv4.Addr().String()
	}
	at(a, "self", "--host")
	far, taken, walled := at(b, "far"), at(b, "taken"), at(b, "walled")
	w.ok(a, "service", "create", "shop", "--network", net, "--port", "80")
	t.Cleanup(func() { _, _ = w.Do(context.Background(), a, "service", "rm", "shop") })
	at(a, "till", "--service", "shop")
	w.ok(a, "network", "create", "tiny", "--subnet", "10.99.0.0/30")
	t.Cleanup(func() { _, _ = w.Do(context.Background(), a, "network", "rm", "tiny") })
	w.sh(b, "ip netns exec taken busybox httpd -p 80 -h /etc")
	w.sh(a, "ip netns exec till busybox httpd -p 80 -h /etc")

	faults := []hostFault{
		{"a blackhole over the overlay", a, "ping -c 1 -W 1 " + far, "ip route add blackhole " + far, "routes", "`blackhole " + far + "/32` drops traffic from self to network " + net, ""},
		{"a route of a workload", a, within("web") + "ping -c 1 -W 1 " + far, within("web") + "ip route add unreachable " + far, "routes", "drops traffic from web to", ""},
		{"a workload's address on the host", a, page(taken), "ip addr add " + taken + "/32 dev eth0", "workloads' addresses", taken + " on eth0, which is also the address of taken on n2", ""},
		{"a service without a living backend", a, within("web") + page("shop"), "kill $(pidof busybox)", "services", "service shop in network " + net + " has no working backend: till on n1 does not accept connections", "PROGRAM=busybox httpd -p 80 -h /etc"},
		{"a full subnet", a, "heddle attach more --network tiny && heddle detach more", "heddle attach only --network tiny", "subnets", "network tiny has no free address in 10.99.0.0/30", ""},
		{"one of two name servers", a, within("web") + "timeout 1 getent hosts out.example", "sed -i '1i nameserver 192.0.2.1' /etc/resolv.conf", "name servers", "192.0.2.1 in /etc/resolv.conf is not working (no answer)", ""},

		{"a workload's own firewall", b, within("db") + "ping -c 1 -W 1 " + walled, within("walled") + "nft 'table inet own { chain in { type filter hook input priority 0; policy drop; }; }'", "workloads", "walled does not respond, even to its own host", ""},
		{"a rule, and no table inet filter", b, "busybox nc -w 1 " + a.Addr().String() + " 5378 </dev/null", "nft 'table ip other { chain out { type filter hook output priority 0; tcp dport 5378 drop; }; }'", "firewall", "`ip other out` drops outgoing traffic to 5378/tcp", ""},
		{"the only name server", b, within("db") + "timeout 1 getent hosts out.example", "echo nameserver 192.0.2.1 > /etc/resolv.conf", "name servers", "workloads cannot resolve external names", "ADDRESS=127.0.0.53"},
	}
	all := func(when string, works bool) {
		t.Helper()
		var each sync.WaitGroup
		for _, f := range faults {
			each.Go(func() {
				w.soon(testenv.Timeout, f.name+" "+when, func(ctx context.Context) error {
					if err := f.host.Run(ctx, "sh", "-c", f.works); (err == nil) != works {
						return fmt.Errorf("`%s`: %v", f.works, err)
					}
					return nil
				})
			})
		}
		each.Wait()
	}
	all("is absent", true)
	for _, f := range faults {
		w.sh(f.host, f.make)
	}
	all("is present", false)
	fix := map[string]string{}
	for _, h := range []*lab.Host{a, b} {
		w.soon(testenv.Timeout, "doctor reports all faults on "+h.Name(), func(context.Context) (err error) {
			d := w.examine(h)
			for _, f := range faults {
				i := slices.IndexFunc(d.Findings, func(is cluster.Finding) bool { return is.Name == f.finding && strings.Contains(is.Found, f.says) })
				switch {
				case f.host != h:
				case i < 0:
					err = errors.Join(err, fmt.Errorf("%s: no finding of check %s contains %q", f.name, f.finding, f.says))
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
		if word, text, is := strings.Cut(f.fill, "="); is {
			line = strings.Replace(line, word, text, 1)
		}
		t.Logf("%s: %s", f.name, line)
		w.sh(f.host, line)
	}
	all("is fixed", true)
	w.ok(a, "detach", "only")
	w.inOrder(a, "after the suggested fixes")
	w.inOrder(b, "after the suggested fixes")
}

// within returns the prefix that runs a shell command in a workload's namespace.
func within(workload string) string { return "ip netns exec " + workload + " " }

// Doctor checks the underlay path between two hosts: MTU, rp_filter and reachability.
func TestDoctorChecksUnderlay(t *testing.T) {
	t.Parallel()
	w, a, b := doctored(t)
	if err := w.SetMTU(b, 1400); err != nil {
		t.Fatal(err)
	}
	w.finds(a, "link MTU", "ok", "1500 here and 1400 on n2")
	w.finds(b, "link MTU", "ok", "1400 here and 1500 on n1")
	w.sh(b, "ip link set eth0 mtu 1500") // the switch port stays at 1400
	w.finds(a, "path MTU", "problem", "packets of 1400 bytes reach n2 and return, but packets of 1500")
	if err := w.SetMTU(b, 1500); err != nil {
		t.Fatal(err)
	}
	w.inOrder(a, "with equal MTUs")

	w.sh(a, "sysctl -qw net.ipv4.conf.eth0.rp_filter=1")
	w.inOrder(a, "with a strict rp_filter that drops nothing")
	w.sh(a, "ip link add side type bridge && ip link set side up && ip route add "+b.Addr().String()+" dev side")
	f := w.finds(a, "rp_filter", "problem", "strict on eth0, but replies to n2 ("+b.Addr().String()+") are routed through side")
	if f.Mend != "sysctl -w net.ipv4.conf.eth0.rp_filter=2" {
		t.Errorf("got the suggested fix %q", f.Mend)
	}
	w.sh(a, "ip link del side")

	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.finds(a, "peers", "problem", "n2 is unreachable on all ports")
	d := w.examine(b)
	if !slices.ContainsFunc(d.Findings, func(f cluster.Finding) bool {
		return f.Name == "daemon" && f.Verdict == "problem" && strings.Contains(f.Found, "cannot connect to the heddle daemon")
	}) || len(d.Findings) < 6 {
		t.Errorf("without a daemon: %+v", d.Findings)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.inOrder(a, "with all daemons")
	w.inOrder(b, "with its daemon")
}

// If a foreign interface has the name of an endpoint's interface, doctor reports it and shows the
// pending change.
func TestDoctorShowsDrift(t *testing.T) {
	t.Parallel()
	w, a, _ := doctored(t)
	if err := a.PauseDaemon(); err != nil {
		t.Fatal(err)
	}
	w.sh(a, "ip -n web link del eth0 && ip -n web link add eth0 type bridge")
	if err := a.ContinueDaemon(); err != nil {
		t.Fatal(err)
	}
	w.finds(a, "kernel state", "problem", "link eth0 already exists in namespace web and is not managed by heddle")
	rows := w.examine(a).Drift
	if len(rows) != 1 || rows[0].What != "link" || rows[0].Found != "missing" || !strings.Contains(rows[0].Do, "add link") || !strings.Contains(rows[0].Do, "peer web/eth0") {
		t.Errorf("drift: %+v", rows)
	}
	w.sh(a, "ip -n web link del eth0")
	w.soon(35*time.Second, "the interface is recreated", func(ctx context.Context) error { return a.Run(ctx, "ip", "-n", "web", "addr", "show", "eth0") })
	w.inOrder(a, "without the conflicting interface")
	if n := w.examine(a).Repaired["link"]; n == 0 {
		t.Error("the repair was not counted")
	}
}
