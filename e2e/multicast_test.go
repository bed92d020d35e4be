//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// groups are the destinations of every kind in the subnets of multicastSubnets.
var groups = []string{
	"239.1.1.1:7100", "224.0.0.251:7100", "10.81.0.255:7100", "255.255.255.255:7100", "[ff05::7]:7100", "[ff02::fb%eth0]:7100",
}

const multicastSubnets = "10.81.0.0/24,fd00:81::/64"

// subscriber is a workload that records the datagrams that it receives.
type subscriber struct {
	cluster.Endpoint
	host *lab.Host
	file string
}

// subscribe attaches a workload that joins all groups.
func (env testEnv) subscribe(h *lab.Host, name, network string, flags ...string) subscriber {
	env.t.Helper()
	s := subscriber{env.attach(h, name, network, flags...), h, filepath.Join(env.t.TempDir(), name)}
	env.startServer(h, inNetns(name, probe.Args("subscribe", s.file, "239.1.1.1", "224.0.0.251", "ff05::7", "ff02::fb")))
	return s
}

// received returns how many datagrams with a text have arrived for a destination.
func (s subscriber) received(text, to string) int {
	b, _ := os.ReadFile(s.file) // the probe created it
	return strings.Count(string(b), text+" "+to+"\n")
}

func (s subscriber) publish(ctx context.Context, text string, count int, to ...string) error {
	return s.host.Run(ctx, inNetns(s.Name, probe.Args("publish", append([]string{text, fmt.Sprint(count), "0s"}, to...)...))...)
}

// awaitFlooding waits until a sender's datagrams to all groups reach the receivers.
func (env testEnv) awaitFlooding(text string, from subscriber, receivers ...subscriber) {
	env.t.Helper()
	env.waitFor(slowTimeout, "multicast from "+from.Name+" arrives", func(ctx context.Context) error {
		if err := from.publish(ctx, text, 1, groups...); err != nil {
			return err
		}
		for _, r := range receivers {
			for _, g := range groups {
				if r.received(text, g) == 0 {
					return fmt.Errorf("%s has received nothing for %s", r.Name, g)
				}
			}
		}
		return nil
	})
}

// awaitMarker sends unicast datagrams until one arrives, by which time earlier ones have arrived too.
func (env testEnv) awaitMarker(text string, from, to subscriber) {
	env.t.Helper()
	at := netip.AddrPortFrom(to.IPv4.Addr(), 7100).String()
	env.waitFor(slowTimeout, "unicast reaches "+to.Name, func(ctx context.Context) error {
		if err := from.publish(ctx, text, 1, at); err != nil || to.received(text, at) > 0 {
			return err
		}
		return fmt.Errorf("%s has not received %q", to.Name, text)
	})
}

// checkCopies checks that each receiver gets exactly count datagrams with a text for each destination.
func (env testEnv) checkCopies(text string, count int, to []string, from subscriber, receivers ...subscriber) {
	env.t.Helper()
	for _, r := range receivers {
		env.awaitMarker(text, from, r)
		env.waitFor(slowTimeout, r.Name+" receives each datagram once", func(context.Context) error {
			for _, g := range to {
				if got := r.received(text, g); got != count {
					return fmt.Errorf("%s: got %d datagrams to %s, want %d", text, got, g, count)
				}
			}
			return nil
		})
	}
}

func (env testEnv) mustPublish(from subscriber, text string, count int, to ...string) {
	env.t.Helper()
	if err := from.publish(env.t.Context(), text, count, to...); err != nil {
		env.t.Fatal(err)
	}
}

// awaitFloodEntries waits until a host floods a network's frames to a number of other nodes.
func (env testEnv) awaitFloodEntries(e subscriber, want int) {
	env.t.Helper()
	env.waitFor(slowTimeout, fmt.Sprint(e.host.Name(), " floods to ", want, " nodes"), func(ctx context.Context) error {
		fdb, err := e.host.Output(ctx, "bridge", "-n", "heddle-"+e.NetworkID[:12], "fdb", "show", "dev", "vxlan0")
		if got := strings.Count(fdb, "00:00:00:00:00:00"); err == nil && got != want {
			err = fmt.Errorf("it floods to %d", got)
		}
		return err
	})
}

func TestMulticast(t *testing.T) {
	t.Parallel()
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m := env.Host(1)
	env.heddleFails(m, 2, []string{"only overlay networks"}, "network", "create", "local", "-d", "bridge", "--multicast")
	env.heddle(m, "network", "create", "lan", "--subnet", multicastSubnets)
	far, sender := env.subscribe(m, "far", "lan"), env.subscribe(env.Host(2), "sender", "lan")
	near, other := env.subscribe(env.Host(2), "near", "lan"), env.subscribe(env.Host(3), "other", "lan")
	run := func(name string, step func(env testEnv)) {
		t.Run(name, func(t *testing.T) { step(testEnv{env.Cluster, t, env.finalChecks}) })
	}

	run("off by default", func(env testEnv) {
		env.awaitFlooding("local", sender, near)
		env.checkCopies("local", 0, groups, sender, far, other)
		if f := env.awaitFinding(sender.host, "multicast", "warning", "sender has sent"); f.Mend != "heddle network update lan --multicast" {
			env.t.Errorf("doctor suggests %q", f.Mend)
		}
		env.heddleFails(m, 1, []string{"add --multicast"}, "network", "update", "lan", "--multicast-rate", "5")
	})
	env.heddle(m, "network", "update", "lan", "--multicast")
	for _, s := range []subscriber{far, sender, other} {
		env.awaitFloodEntries(s, 2)
	}
	run("exactly once", func(env testEnv) {
		env.awaitFlooding("ready", sender, far, other)
		env.mustPublish(sender, "once", 10, groups...)
		env.checkCopies("once", 10, groups, sender, far, near, other)
		if got := env.heddle(m, "network", "inspect", "lan", "--format", "{{.Multicast}} {{.MulticastRate}}"); got != "true 1000" {
			env.t.Errorf("network inspect prints %q", got)
		}
		stages := env.awaitTrace(sender.host, "", "", "sender", "far").There.Stages
		if !slices.ContainsFunc(stages, func(s tracedStage) bool { return strings.HasPrefix(s.Found, "flooded to n1") }) {
			env.t.Errorf("the trace has no multicast stage: %+v", stages)
		}
		env.waitFor(slowTimeout, "link-local addresses work across nodes", func(ctx context.Context) error {
			return sender.host.Run(ctx, inNetns("sender", []string{"ping", "-c1", "-W1", oracle.LinkLocal(far.MAC).String() + "%eth0"})...)
		})
	})
	run("control frames stay local", func(env testEnv) { env.checkControlFramesStayLocal(sender, near, far) })
	run("restart", func(env testEnv) {
		counted, err := os.CreateTemp(env.t.TempDir(), "count")
		if err != nil {
			env.t.Fatal(err)
		}
		defer counted.Close()
		p, err := sender.host.Start(lab.Command{Args: inNetns("sender", probe.Args("publish", "steady", "0", "50ms", groups[0])), Stdout: counted})
		if err != nil {
			env.t.Fatal(err)
		}
		env.waitFor(slowTimeout, "the stream starts", func(context.Context) error {
			if far.received("steady", groups[0]) == 0 {
				return fmt.Errorf("nothing has reached %s", far.Name)
			}
			return nil
		})
		env.restartDaemon(sender.host)
		env.restartDaemon(other.host)
		_ = p.Signal(2)
		err = p.Wait(env.t.Context())
		b, _ := os.ReadFile(counted.Name())
		sent, _ := strconv.Atoi(strings.TrimSpace(string(b)))
		if err != nil || sent == 0 {
			env.t.Fatalf("the sender printed %q: %v", b, err)
		}
		env.checkCopies("steady", sent, groups[:1], sender, far, other)
	})
	run("policy", func(env testEnv) {
		network := env.createNetwork(m, "--multicast", "--subnet", multicastSubnets)
		from := env.subscribe(env.Host(2), "from", network, "--tag", "lb", "--rate-out", "10mbit")
		allowed, denied := env.subscribe(m, "allowed", network, "--tag", "lb"), env.subscribe(m, "denied", network)
		env.awaitFlooding("open", from, allowed, denied)
		env.sh(m, `printf '%s\n' 'mode = "enforce"' '[[allow]]' 'from = ["tag:lb"]' 'to = ["tag:lb"]' 'ports = ["7100/udp"]' > /run/policy.toml`)
		env.heddle(m, "policy", "apply", network, "/run/policy.toml")
		for _, s := range []subscriber{from, allowed} {
			env.waitFor(slowTimeout, s.host.Name()+" enforces the policy", func(ctx context.Context) error {
				return s.host.Run(ctx, inNetns("heddle-"+s.NetworkID[:12], []string{"nft", "list", "chain", "bridge", "heddle-policy", "group"})...)
			})
		}
		env.awaitFlooding("closed", from, allowed)
		for _, g := range groups {
			if denied.received("closed", g) > 0 {
				env.t.Errorf("a datagram to %s reached a workload that the policy does not allow", g)
			}
		}
	})
	run("rate limit", func(env testEnv) {
		const series = `heddle_network_rate_limited_packets_total{limit="multicast",network="lan"}`
		env.heddle(m, "network", "update", "lan", "--multicast-rate", "1")
		env.waitFor(slowTimeout, "the new rate applies", func(ctx context.Context) error {
			return sender.host.Run(ctx, "sh", "-c", "ip netns exec heddle-"+sender.NetworkID[:12]+" nft list table bridge heddle-multicast | grep -q 'over 1/second'")
		})
		before := env.metrics(sender.host)[series]
		env.mustPublish(sender, "burst", 100, groups[0])
		env.checkCopies("burst", 100, groups[:1], sender, near)
		env.mustPublish(near, "own limit", 1, groups[0])
		env.checkCopies("own limit", 1, groups[:1], near, far)
		env.waitFor(slowTimeout, "each datagram is delivered or counted", func(context.Context) error {
			arrived, dropped := far.received("burst", groups[0]), env.metrics(sender.host)[series]-before
			if arrived == 0 || dropped == 0 || arrived+int(dropped) != 100 {
				return fmt.Errorf("%d arrived and %v were counted", arrived, dropped)
			}
			return nil
		})
		env.awaitFinding(sender.host, "multicast", "warning", "sender in network lan has exceeded")
	})
	run("turned off", func(env testEnv) {
		env.heddle(m, "network", "update", "lan", "--multicast=false")
		env.awaitFloodEntries(sender, 0)
		env.mustPublish(sender, "off", 1, groups...)
		env.checkCopies("off", 1, groups, sender, near)
		env.checkCopies("off", 0, groups, sender, far, other)
		env.waitFor(slowTimeout, "the multicast table is removed", func(ctx context.Context) error {
			tables, err := sender.host.Output(ctx, inNetns("heddle-"+sender.NetworkID[:12], []string{"nft", "list", "tables"})...)
			if strings.Contains(tables, "multicast") {
				return fmt.Errorf("the tables are:\n%s", tables)
			}
			return err
		})
	})
	run("encrypted", func(env testEnv) {
		network := env.createNetwork(m, "--encrypted", "-o", "multicast", "--subnet", multicastSubnets)
		a, b, c := env.subscribe(m, "a", network), env.subscribe(env.Host(2), "b", network), env.subscribe(env.Host(3), "c", network)
		env.awaitFlooding("ready", a, b, c)
		env.mustPublish(a, "once", 10, groups...)
		env.checkCopies("once", 10, groups, a, b, c)
	})
}

// checkControlFramesStayLocal checks that ARP, neighbour discovery, DHCP and spoofed multicast reach
// no other node.
func (env testEnv) checkControlFramesStayLocal(sender, near, far subscriber) {
	kinds := []string{"arp daddr ip 10.81.0.222", "icmpv6 type nd-neighbor-solicit ip6 daddr ff02::1:ff00:222", "udp dport 67", "udp dport 547"}
	counts := func(s subscriber) (zero int) {
		out := env.shell(s.host.Name(), "ip netns exec "+s.Name+" nft list table netdev seen")
		if strings.Count(out, "counter packets") != len(kinds) {
			env.t.Fatalf("unexpected counters:\n%s", out)
		}
		return strings.Count(out, "counter packets 0 ")
	}
	for _, s := range []subscriber{near, far} {
		env.sh(s.host, fmt.Sprintf(`ip netns exec %s nft 'table netdev seen { chain in { type filter hook ingress device eth0 priority 0; %s counter; }; }'`,
			s.Name, strings.Join(kinds, " counter; ")))
	}
	env.mustPublish(sender, "control", 1, "10.81.0.222:9", "[fd00:81::222]:9", "255.255.255.255:67", "[ff02::1:2%eth0]:547")
	env.waitFor(slowTimeout, "a workload on the same node gets every kind", func(context.Context) error {
		if missing := counts(near); missing > 0 {
			return fmt.Errorf("%d kinds are missing", missing)
		}
		return nil
	})
	env.sh(sender.host, "ip -n sender addr add 10.81.0.99/32 dev eth0 && ip -n sender route add 239.1.1.1 dev eth0 src 10.81.0.99")
	env.mustPublish(sender, "spoofed", 1, groups[0])
	env.sh(sender.host, "ip -n sender route del 239.1.1.1 && ip -n sender addr flush dev eth0 to 10.81.0.99/32")
	env.checkCopies("spoofed", 0, groups[:1], sender, near, far)
	if env.spoofCounters(sender.host)["ip"] == 0 {
		env.t.Error("the source guard did not count the spoofed datagram")
	}
	if arrived := len(kinds) - counts(far); arrived > 0 {
		env.t.Errorf("%d kinds of control frames reached another node", arrived)
	}
}

// keepalived and avahi work across nodes with their default, multicast settings.
func TestMulticastApplications(t *testing.T) {
	t.Parallel()
	testenv.NeedTools(t, "keepalived", "avahi-daemon")
	env := startCluster(t, cluster.Config{Managers: 1, Workers: 1})
	const shared = "10.81.0.50"
	env.heddle(env.Host(1), "network", "create", "lan", "--multicast", "--subnet", multicastSubnets, "--allow-address", shared)
	var all []subscriber
	for i, h := range env.Hosts() {
		name := fmt.Sprint("w", i+1)
		all = append(all, subscriber{Endpoint: env.attach(h, name, "lan", "--allow-address", shared), host: h})
		env.serveIn(h, name)
	}
	env.attach(env.Host(1), "client", "lan")
	for _, w := range all {
		env.awaitFloodEntries(w, 1)
	}
	logs := t.TempDir()
	// start runs a daemon with a configuration file. It returns a function that waits until any
	// instance of that daemon has logged a text.
	start := func(env testEnv, w subscriber, config string, args ...string) (*lab.Process, func(string)) {
		log, err := os.OpenFile(filepath.Join(logs, args[0]), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			env.t.Fatal(err)
		}
		file := "/run/" + args[0] + ".conf"
		env.sh(w.host, "cat > "+file+" <<END\n"+config+"\nEND")
		p, err := w.host.Start(lab.Command{Args: inNetns(w.Name, append(args, "-f", file)), Stdout: log, Stderr: log})
		if err != nil {
			env.t.Fatal(err)
		}
		env.t.Cleanup(func() { _ = p.Stop(); log.Close() })
		return p, func(text string) {
			env.waitFor(slowTimeout, args[0]+" logs "+text, func(context.Context) error {
				if b, _ := os.ReadFile(log.Name()); !strings.Contains(string(b), text) {
					return fmt.Errorf("its log is:\n%s", b)
				}
				return nil
			})
		}
	}

	// One at a time: if keepalived removes its address while avahi is announcing it, avahi can take its
	// own packets for a name conflict.
	t.Run("keepalived", func(t *testing.T) {
		env := testEnv{env.Cluster, t, env.finalChecks}
		keepalived := func(w subscriber, priority int) (*lab.Process, func(string)) {
			return start(env, w, fmt.Sprintf("global_defs {\nrouter_id test\nvrrp_version 3\n}\nvrrp_instance web {\ninterface eth0\nvirtual_router_id 7\nadvert_int 0.3\npriority %d\nvirtual_ipaddress {\n%s\n}\n}", priority, shared),
				"keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp")
		}
		awaitOwner := func(owner, backup subscriber) {
			env.waitFor(slowTimeout, "only "+owner.Name+" has the address", func(context.Context) error {
				if strings.Contains(env.shell(backup.host.Name(), "ip -n "+backup.Name+" addr"), shared) {
					return fmt.Errorf("%s has it", backup.Name)
				}
				body, err := env.fetch(env.Host(1), "client", shared)
				if err == nil && !strings.Contains(body, "from "+owner.Name) {
					err = fmt.Errorf("the response is %q", body)
				}
				return err
			})
		}
		_, awaitLow := keepalived(all[0], 100)
		awaitLow("Entering MASTER STATE")
		high, _ := keepalived(all[1], 200)
		awaitLow("with higher priority 200") // only an advertisement from the other node makes it yield
		awaitOwner(all[1], all[0])
		if err := high.Stop(); err != nil {
			t.Fatal(err)
		}
		awaitOwner(all[0], all[1])
	})
	t.Run("avahi", func(t *testing.T) {
		env := testEnv{env.Cluster, t, env.finalChecks}
		for i, name := range []string{"twin.local", "twin-2.local"} { // one of them finds the name taken
			_, await := start(env, all[i], "[server]\nenable-dbus=no\nhost-name=twin", "avahi-daemon", "--no-drop-root", "--no-chroot", "--no-rlimits")
			await("Host name is " + name)
		}
	})
}
