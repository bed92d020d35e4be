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

// examine runs heddle doctor on a host, and checks that its exit code is as its findings are.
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

// inOrder fails the test unless doctor has nothing but good to say, soon.
func (w world) inOrder(h *lab.Host, when string) {
	w.t.Helper()
	w.inOrderWithin(8*time.Second, h, when)
}

func (w world) inOrderWithin(d time.Duration, h *lab.Host, when string) {
	w.t.Helper()
	w.soon(d, h.Name()+" in order "+when, func(context.Context) error {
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

// finds is the finding of a name that says a word, once there is one.
func (w world) finds(h *lab.Host, name, verdict, word string) (found cluster.Finding) {
	w.t.Helper()
	w.soon(testenv.Timeout, h.Name()+" finds "+name, func(context.Context) error {
		d := w.examine(h)
		i := slices.IndexFunc(d.Findings, func(f cluster.Finding) bool {
			return f.Name == name && f.Verdict == verdict && strings.Contains(f.Found, word)
		})
		if i < 0 {
			return fmt.Errorf("no %s that says %q in %+v", verdict, word, d.Findings)
		}
		found = d.Findings[i]
		return nil
	})
	return found
}

// among is a finding of a diagnosis.
func (w world) among(d cluster.Diagnosis, name, verdict, word string) (f cluster.Finding) {
	w.t.Helper()
	i := slices.IndexFunc(d.Findings, func(f cluster.Finding) bool {
		return f.Name == name && f.Verdict == verdict && strings.Contains(f.Found, word)
	})
	if i < 0 {
		w.t.Fatalf("no %s of %s that says %q in %+v", verdict, name, word, d.Findings)
	}
	return d.Findings[i]
}

// rules loads rules of somebody else's on a host.
func (w world) rules(h *lab.Host, text string) {
	w.t.Helper()
	w.sh(h, "printf '%s' '"+text+"' | nft -f -")
}

// haveNameServers gives hosts a name server of their own, as most have.
func (w world) haveNameServers(hosts ...*lab.Host) {
	w.t.Helper()
	for _, h := range hosts {
		if _, err := h.Start(lab.Command{Args: probe.Args("nameserver")}); err != nil {
			w.t.Fatal(err)
		}
		w.sh(h, "echo nameserver 127.0.0.53 > /etc/resolv.conf")
	}
}

// doctored is two hosts, each with a workload in one network.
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
	w.inOrder(b, "with workloads, one of them itself")
	out := w.ok(a, "doctor", "-v")
	for _, words := range []string{"VXLAN: workloads on n2 answer", "those that devices fill in inside VXLAN are right at n2", "the largest packets pass to n2", "objects are as wanted", "WireGuard: workloads on n2 answer"} {
		if !strings.Contains(out, words) {
			t.Errorf("it does not say %q:\n%s", words, out)
		}
	}
}

// Others' rules, settings and programs: each is named, and what is said to mend it does.
func TestDoctorSaysWhatMends(t *testing.T) {
	t.Parallel() // most of it is waiting
	w, a, b := doctored(t)
	mend := func(f cluster.Finding) {
		t.Helper()
		line, _, _ := strings.Cut(f.Mend, "   # ")
		t.Logf("%s: %s → %s", f.Name, f.Found, line)
		_ = a.Run(t.Context(), "sh", "-c", line) // may end by telling a program that is not there
	}

	w.rules(a, "table inet other {\nchain in { type filter hook input priority 0;\nudp dport 4789 drop\n}\n}\n")
	w.sh(a, "cp $(command -v sleep) /run/NetworkManager && mkdir -p /etc/NetworkManager/conf.d /etc/systemd/network && (/run/NetworkManager 300 >/dev/null 2>&1 &)")
	w.sh(a, "cp $(command -v sleep) /run/systemd-networkd && (/run/systemd-networkd 300 >/dev/null 2>&1 &)")
	w.sh(a, `printf '[Match]\nName=*\n[Network]\nDHCP=yes\n' > /etc/systemd/network/50-all.network`)
	w.finds(a, "firewall", "problem", "a rule in the chain `inet other in` drops what other nodes send to 4789/udp")
	d := w.examine(a)
	w.among(d, "port 4789/udp", "problem", "nothing that web sends is answered by db on n2")
	w.finds(b, "port 4789/udp", "problem", "nothing that db sends is answered by web on n1")
	mend(w.among(d, "NetworkManager", "warning", "not told to leave"))
	mend(w.among(d, "systemd-networkd", "problem", "/etc/systemd/network/50-all.network is for heddle's links too"))
	mend(w.among(d, "firewall", "problem", ""))
	w.inOrder(a, "after what it said")
	w.inOrder(b, "after what was said on the other")

	// A device that gets checksums inside VXLAN wrong: here a rule that drops what has options of
	// TCP, as all has that the kernel sends.
	w.rules(b, "table ip spoil {\nchain in { type filter hook prerouting priority -500;\nudp dport 4789 @th,312,8 6 @th,496,4 != 5 drop\n}\n}\n")
	w.finds(a, "checksums", "problem", "TCP does not pass from web to db on n2")
	w.sh(b, "nft delete table ip spoil")
	w.inOrder(a, "without the device")
	w.sh(a, "rm /etc/NetworkManager/conf.d/heddle.conf /etc/systemd/network/00-heddle.network") // what it has said to write
}

// fault is one that people make on a host. All is typed there.
type fault struct {
	name    string
	host    *lab.Host
	works   string // succeeds without the fault, and fails with it
	make    string
	finding string // of doctor, with a word that it says
	says    string
	fill    string // WORD=TEXT: what a reader puts for a word in what is to be typed
}

// Faults are made all at once, and named by one run of doctor on each host. What it says to type brings back
// what worked before. Another fault is another row, with workloads of its own where it cuts them off.
func TestDoctorNamesFaults(t *testing.T) {
	t.Parallel() // most of it is waiting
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

	faults := []fault{
		{"a blackhole over the overlay", a, "ping -c 1 -W 1 " + far, "ip route add blackhole " + far, "routes", "`blackhole " + far + "/32` drops what self sends to network " + net, ""},
		{"a route of a workload", a, within("web") + "ping -c 1 -W 1 " + far, within("web") + "ip route add unreachable " + far, "routes", "drops what web sends", ""},
		{"a workload's address on the host", a, page(taken), "ip addr add " + taken + "/32 dev eth0", "workloads' addresses", taken + " on eth0, which is the address of taken on n2", ""},
		{"a service without a living backend", a, within("web") + page("shop"), "kill $(pidof busybox)", "services", "service shop of network " + net + ": till on n1 takes no connection", "PROGRAM=busybox httpd -p 80 -h /etc"},
		{"a full subnet", a, "heddle attach more --network tiny && heddle detach more", "heddle attach only --network tiny", "subnets", "network tiny has no address left in 10.99.0.0/30", ""},
		{"one of two name servers", a, within("web") + "timeout 1 getent hosts out.example", "sed -i '1i nameserver 192.0.2.1' /etc/resolv.conf", "name servers", "192.0.2.1, which /etc/resolv.conf names, is of no use (no answer)", ""},

		{"a workload's own firewall", b, within("db") + "ping -c 1 -W 1 " + walled, within("walled") + "nft 'table inet own { chain in { type filter hook input priority 0; policy drop; }; }'", "workloads", "walled answers to nothing", ""},
		{"a rule, and no table inet filter", b, "busybox nc -w 1 " + a.Addr().String() + " 5378 </dev/null", "nft 'table ip other { chain out { type filter hook output priority 0; tcp dport 5378 drop; }; }'", "firewall", "`ip other out` drops what this node sends to others at 5378/tcp", ""},
		{"the only name server", b, within("db") + "timeout 1 getent hosts out.example", "echo nameserver 192.0.2.1 > /etc/resolv.conf", "name servers", "workloads find no names but heddle's", "ADDRESS=127.0.0.53"},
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
	all("is not there", true)
	for _, f := range faults {
		w.sh(f.host, f.make)
	}
	all("is there", false)
	mend := map[string]string{}
	for _, h := range []*lab.Host{a, b} {
		w.soon(testenv.Timeout, "all is named on "+h.Name(), func(context.Context) (err error) {
			d := w.examine(h)
			for _, f := range faults {
				i := slices.IndexFunc(d.Findings, func(is cluster.Finding) bool { return is.Name == f.finding && strings.Contains(is.Found, f.says) })
				switch {
				case f.host != h:
				case i < 0:
					err = errors.Join(err, fmt.Errorf("%s: nothing of %s says %q", f.name, f.finding, f.says))
				default:
					mend[f.name] = d.Findings[i].Mend
				}
			}
			if err != nil {
				err = fmt.Errorf("%w in %+v", err, d.Findings)
			}
			return err
		})
	}
	for _, f := range faults {
		line := mend[f.name]
		if word, text, is := strings.Cut(f.fill, "="); is {
			line = strings.Replace(line, word, text, 1)
		}
		t.Logf("%s: %s", f.name, line)
		w.sh(f.host, line)
	}
	all("is mended", true)
	w.ok(a, "detach", "only")
	w.inOrder(a, "after what it said")
	w.inOrder(b, "after what it said")
}

// within begins a command line in a workload.
func within(workload string) string { return "ip netns exec " + workload + " " }

// The way between two hosts.
func TestDoctorTriesTheWay(t *testing.T) {
	t.Parallel() // most of it is waiting
	w, a, b := doctored(t)
	if err := w.SetMTU(b, 1400); err != nil {
		t.Fatal(err)
	}
	w.finds(a, "link MTU", "ok", "1500 here and 1400 on n2")
	w.finds(b, "link MTU", "ok", "1400 here and 1500 on n1")
	w.sh(b, "ip link set eth0 mtu 1500") // the switch's port has 1400 still
	w.finds(a, "path MTU", "problem", "packets of 1400 bytes reach n2 and come back, those of 1500")
	if err := w.SetMTU(b, 1500); err != nil {
		t.Fatal(err)
	}
	w.inOrder(a, "with one MTU")

	w.sh(a, "sysctl -qw net.ipv4.conf.eth0.rp_filter=1")
	w.inOrder(a, "with a strict rp_filter that drops nothing")
	w.sh(a, "ip link add side type bridge && ip link set side up && ip route add "+b.Addr().String()+" dev side")
	f := w.finds(a, "rp_filter", "problem", "it is strict on eth0, and the host would answer n2 ("+b.Addr().String()+") by side")
	if f.Mend != "sysctl -w net.ipv4.conf.eth0.rp_filter=2" {
		t.Errorf("to mend it: %q", f.Mend)
	}
	w.sh(a, "ip link del side")

	if err := b.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	w.finds(a, "peers", "problem", "n2 answers at none of its ports")
	d := w.examine(b)
	if !slices.ContainsFunc(d.Findings, func(f cluster.Finding) bool {
		return f.Name == "daemon" && f.Verdict == "problem" && strings.Contains(f.Found, "no heddle daemon answers")
	}) || len(d.Findings) < 6 {
		t.Errorf("without a daemon: %+v", d.Findings)
	}
	if err := b.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	w.inOrder(a, "with all daemons")
	w.inOrder(b, "with its daemon")
}

// A foreign link stands where an endpoint's should: doctor says so, and what heddle would do.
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
	w.finds(a, "kernel state", "problem", "link eth0 in namespace web is not heddle's")
	rows := w.examine(a).Drift
	if len(rows) != 1 || rows[0].What != "link" || rows[0].Found != "missing" || !strings.Contains(rows[0].Do, "add link") || !strings.Contains(rows[0].Do, "peer web/eth0") {
		t.Errorf("drift: %+v", rows)
	}
	w.sh(a, "ip -n web link del eth0")
	w.soon(35*time.Second, "the link is back", func(ctx context.Context) error { return a.Run(ctx, "ip", "-n", "web", "addr", "show", "eth0") })
	w.inOrder(a, "without the link in the way")
	if n := w.examine(a).Repaired["link"]; n == 0 {
		t.Error("the repair was not counted")
	}
}
