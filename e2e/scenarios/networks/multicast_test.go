//go:build linux

package networks

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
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

// awaitFlooding waits until a sender's datagrams to all groups reach the receivers.
func awaitFlooding(env harness.Env, text string, from harness.Subscriber, receivers ...harness.Subscriber) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, "multicast from "+from.Name+" arrives", func(ctx context.Context) error {
		if err := from.Publish(ctx, text, 1, groups...); err != nil {
			return err
		}
		for _, r := range receivers {
			for _, g := range groups {
				if r.Received(text, g) == 0 {
					return fmt.Errorf("%s has received nothing for %s", r.Name, g)
				}
			}
		}
		return nil
	})
}

// checkCopies checks that each receiver gets exactly count datagrams with a text for each destination.
func checkCopies(env harness.Env, text string, count int, to []string, from harness.Subscriber, receivers ...harness.Subscriber) {
	env.T.Helper()
	for _, r := range receivers {
		env.AwaitMarker(text, from, r)
		env.WaitFor(harness.SlowTimeout, r.Name+" receives each datagram once", func(context.Context) error {
			for _, g := range to {
				if got := r.Received(text, g); got != count {
					return fmt.Errorf("%s: got %d datagrams to %s, want %d", text, got, g, count)
				}
			}
			return nil
		})
	}
}

// awaitFloodEntries waits until a host floods a network's frames to a number of other nodes.
func awaitFloodEntries(env harness.Env, e harness.Subscriber, want int) {
	env.T.Helper()
	env.WaitFor(harness.SlowTimeout, fmt.Sprint(e.Host.Name(), " floods to ", want, " nodes"), func(ctx context.Context) error {
		fdb, err := e.Host.Output(ctx, "bridge", "-n", "heddle-"+e.NetworkID[:12], "fdb", "show", "dev", "vxlan0")
		if got := strings.Count(fdb, "00:00:00:00:00:00"); err == nil && got != want {
			err = fmt.Errorf("it floods to %d", got)
		}
		return err
	})
}

func TestMulticast(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	m := env.Host(1)
	env.HeddleFails(m, 2, []string{"only overlay networks"}, "network", "create", "local", "-d", "bridge", "--multicast")
	env.Heddle(m, "network", "create", "lan", "--subnet", multicastSubnets)
	far, sender := env.Subscribe(m, "far", "lan"), env.Subscribe(env.Host(2), "sender", "lan")
	near, other := env.Subscribe(env.Host(2), "near", "lan"), env.Subscribe(env.Host(3), "other", "lan")
	run := func(name string, step func(env harness.Env)) {
		t.Run(name, func(t *testing.T) { step(env.InSubtest(t)) })
	}

	run("off by default", func(env harness.Env) {
		awaitFlooding(env, "local", sender, near)
		checkCopies(env, "local", 0, groups, sender, far, other)
		if f := env.AwaitFinding(sender.Host, "multicast", "warning", "sender has sent"); f.Mend != "heddle network update lan --multicast" {
			env.T.Errorf("doctor suggests %q", f.Mend)
		}
		env.HeddleFails(m, 1, []string{"add --multicast"}, "network", "update", "lan", "--multicast-rate", "5")
	})
	env.Heddle(m, "network", "update", "lan", "--multicast")
	for _, s := range []harness.Subscriber{far, sender, other} {
		awaitFloodEntries(env, s, 2)
	}
	run("exactly once", func(env harness.Env) {
		awaitFlooding(env, "ready", sender, far, other)
		env.MustPublish(sender, "once", 10, groups...)
		checkCopies(env, "once", 10, groups, sender, far, near, other)
		if got := env.Heddle(m, "network", "inspect", "lan", "--format", "{{.Multicast}} {{.MulticastRate}}"); got != "true 1000" {
			env.T.Errorf("network inspect prints %q", got)
		}
		stages := env.AwaitTrace(sender.Host, "", "", "sender", "far").There.Stages
		if !slices.ContainsFunc(stages, func(s harness.TracedStage) bool { return strings.HasPrefix(s.Found, "flooded to n1") }) {
			env.T.Errorf("the trace has no multicast stage: %+v", stages)
		}
		env.WaitFor(harness.SlowTimeout, "link-local addresses work across nodes", func(ctx context.Context) error {
			return sender.Host.Run(ctx, harness.InNetns("sender", []string{"ping", "-c1", "-W1", oracle.LinkLocal(far.MAC).String() + "%eth0"})...)
		})
	})
	run("control frames stay local", func(env harness.Env) { checkControlFramesStayLocal(env, sender, near, far) })
	run("restart", func(env harness.Env) {
		counted, err := os.CreateTemp(env.T.TempDir(), "count")
		if err != nil {
			env.T.Fatal(err)
		}
		defer counted.Close()
		p, err := sender.Host.Start(lab.Command{Args: harness.InNetns("sender", probe.Args("publish", "steady", "0", "50ms", groups[0])), Stdout: counted})
		if err != nil {
			env.T.Fatal(err)
		}
		env.WaitFor(harness.SlowTimeout, "the stream starts", func(context.Context) error {
			if far.Received("steady", groups[0]) == 0 {
				return fmt.Errorf("nothing has reached %s", far.Name)
			}
			return nil
		})
		env.RestartDaemon(sender.Host)
		env.RestartDaemon(other.Host)
		_ = p.Signal(2)
		err = p.Wait(env.T.Context())
		b, _ := os.ReadFile(counted.Name())
		sent, _ := strconv.Atoi(strings.TrimSpace(string(b)))
		if err != nil || sent == 0 {
			env.T.Fatalf("the sender printed %q: %v", b, err)
		}
		checkCopies(env, "steady", sent, groups[:1], sender, far, other)
	})
	run("policy", func(env harness.Env) {
		network := env.CreateNetwork(m, "--multicast", "--subnet", multicastSubnets)
		from := env.Subscribe(env.Host(2), "from", network, "--tag", "lb", "--rate-out", "10mbit")
		allowed, denied := env.Subscribe(m, "allowed", network, "--tag", "lb"), env.Subscribe(m, "denied", network)
		awaitFlooding(env, "open", from, allowed, denied)
		env.Sh(m, `printf '%s\n' 'mode = "enforce"' '[[allow]]' 'from = ["tag:lb"]' 'to = ["tag:lb"]' 'ports = ["7100/udp"]' > /run/policy.toml`)
		env.Heddle(m, "policy", "apply", network, "/run/policy.toml")
		for _, s := range []harness.Subscriber{from, allowed} {
			env.WaitFor(harness.SlowTimeout, s.Host.Name()+" enforces the policy", func(ctx context.Context) error {
				return s.Host.Run(ctx, harness.InNetns("heddle-"+s.NetworkID[:12], []string{"nft", "list", "chain", "bridge", "heddle-policy", "group"})...)
			})
		}
		awaitFlooding(env, "closed", from, allowed)
		for _, g := range groups {
			if denied.Received("closed", g) > 0 {
				env.T.Errorf("a datagram to %s reached a workload that the policy does not allow", g)
			}
		}
	})
	run("rate limit", func(env harness.Env) {
		const series = `heddle_network_rate_limited_packets_total{limit="multicast",network="lan"}`
		env.Heddle(m, "network", "update", "lan", "--multicast-rate", "1")
		env.WaitFor(harness.SlowTimeout, "the new rate applies", func(ctx context.Context) error {
			return sender.Host.Run(ctx, "sh", "-c", "ip netns exec heddle-"+sender.NetworkID[:12]+" nft list table bridge heddle-multicast | grep -q 'over 1/second'")
		})
		before := env.Metrics(sender.Host)[series]
		env.MustPublish(sender, "burst", 100, groups[0])
		checkCopies(env, "burst", 100, groups[:1], sender, near)
		env.MustPublish(near, "own limit", 1, groups[0])
		checkCopies(env, "own limit", 1, groups[:1], near, far)
		env.WaitFor(harness.SlowTimeout, "each datagram is delivered or counted", func(context.Context) error {
			arrived, dropped := far.Received("burst", groups[0]), env.Metrics(sender.Host)[series]-before
			if arrived == 0 || dropped == 0 || arrived+int(dropped) != 100 {
				return fmt.Errorf("%d arrived and %v were counted", arrived, dropped)
			}
			return nil
		})
		env.AwaitFinding(sender.Host, "multicast", "warning", "sender in network lan has exceeded")
	})
	run("turned off", func(env harness.Env) {
		env.Heddle(m, "network", "update", "lan", "--multicast=false")
		awaitFloodEntries(env, sender, 0)
		env.MustPublish(sender, "off", 1, groups...)
		checkCopies(env, "off", 1, groups, sender, near)
		checkCopies(env, "off", 0, groups, sender, far, other)
		env.WaitFor(harness.SlowTimeout, "the multicast table is removed", func(ctx context.Context) error {
			tables, err := sender.Host.Output(ctx, harness.InNetns("heddle-"+sender.NetworkID[:12], []string{"nft", "list", "tables"})...)
			if strings.Contains(tables, "multicast") {
				return fmt.Errorf("the tables are:\n%s", tables)
			}
			return err
		})
	})
	run("encrypted", func(env harness.Env) {
		network := env.CreateNetwork(m, "--encrypted", "-o", "multicast", "--subnet", multicastSubnets)
		a, b, c := env.Subscribe(m, "a", network), env.Subscribe(env.Host(2), "b", network), env.Subscribe(env.Host(3), "c", network)
		awaitFlooding(env, "ready", a, b, c)
		env.MustPublish(a, "once", 10, groups...)
		checkCopies(env, "once", 10, groups, a, b, c)
	})
}

// checkControlFramesStayLocal checks that ARP, neighbour discovery, DHCP and spoofed multicast reach
// no other node.
func checkControlFramesStayLocal(env harness.Env, sender, near, far harness.Subscriber) {
	kinds := []string{"arp daddr ip 10.81.0.222", "icmpv6 type nd-neighbor-solicit ip6 daddr ff02::1:ff00:222", "udp dport 67", "udp dport 547"}
	counts := func(s harness.Subscriber) (zero int) {
		out := env.Shell(s.Host.Name(), "ip netns exec "+s.Name+" nft list table netdev seen")
		if strings.Count(out, "counter packets") != len(kinds) {
			env.T.Fatalf("unexpected counters:\n%s", out)
		}
		return strings.Count(out, "counter packets 0 ")
	}
	for _, s := range []harness.Subscriber{near, far} {
		env.Sh(s.Host, fmt.Sprintf(`ip netns exec %s nft 'table netdev seen { chain in { type filter hook ingress device eth0 priority 0; %s counter; }; }'`,
			s.Name, strings.Join(kinds, " counter; ")))
	}
	env.MustPublish(sender, "control", 1, "10.81.0.222:9", "[fd00:81::222]:9", "255.255.255.255:67", "[ff02::1:2%eth0]:547")
	env.WaitFor(harness.SlowTimeout, "a workload on the same node gets every kind", func(context.Context) error {
		if missing := counts(near); missing > 0 {
			return fmt.Errorf("%d kinds are missing", missing)
		}
		return nil
	})
	env.Sh(sender.Host, "ip -n sender addr add 10.81.0.99/32 dev eth0 && ip -n sender route add 239.1.1.1 dev eth0 src 10.81.0.99")
	env.MustPublish(sender, "spoofed", 1, groups[0])
	env.Sh(sender.Host, "ip -n sender route del 239.1.1.1 && ip -n sender addr flush dev eth0 to 10.81.0.99/32")
	checkCopies(env, "spoofed", 0, groups[:1], sender, near, far)
	if env.SpoofCounters(sender.Host)["ip"] == 0 {
		env.T.Error("the source guard did not count the spoofed datagram")
	}
	if arrived := len(kinds) - counts(far); arrived > 0 {
		env.T.Errorf("%d kinds of control frames reached another node", arrived)
	}
}

// keepalived and avahi work across nodes with their default, multicast settings.
func TestMulticastApplications(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "keepalived", "avahi-daemon")
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 1})
	const shared = "10.81.0.50"
	env.Heddle(env.Host(1), "network", "create", "lan", "--multicast", "--subnet", multicastSubnets, "--allow-address", shared)
	var all []harness.Subscriber
	for i, h := range env.Hosts() {
		name := fmt.Sprint("w", i+1)
		all = append(all, harness.Subscriber{Endpoint: env.Attach(h, name, "lan", "--allow-address", shared), Host: h})
		env.ServeIn(h, name)
	}
	env.Attach(env.Host(1), "client", "lan")
	for _, w := range all {
		awaitFloodEntries(env, w, 1)
	}
	logs := t.TempDir()
	// start runs a daemon with a configuration file. It returns a function that waits until any
	// instance of that daemon has logged a text.
	start := func(env harness.Env, w harness.Subscriber, config string, args ...string) (*lab.Process, func(string)) {
		log, err := os.OpenFile(filepath.Join(logs, args[0]), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			env.T.Fatal(err)
		}
		file := "/run/" + args[0] + ".conf"
		env.Sh(w.Host, "cat > "+file+" <<END\n"+config+"\nEND")
		p, err := w.Host.Start(lab.Command{Args: harness.InNetns(w.Name, append(args, "-f", file)), Stdout: log, Stderr: log})
		if err != nil {
			env.T.Fatal(err)
		}
		env.T.Cleanup(func() { _ = p.Stop(); log.Close() })
		return p, func(text string) {
			env.WaitFor(harness.SlowTimeout, args[0]+" logs "+text, func(context.Context) error {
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
		env := env.InSubtest(t)
		keepalived := func(w harness.Subscriber, priority int) (*lab.Process, func(string)) {
			return start(env, w, fmt.Sprintf("global_defs {\nrouter_id test\nvrrp_version 3\n}\nvrrp_instance web {\ninterface eth0\nvirtual_router_id 7\nadvert_int 0.3\npriority %d\nvirtual_ipaddress {\n%s\n}\n}", priority, shared),
				"keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp")
		}
		awaitOwner := func(owner, backup harness.Subscriber) {
			env.WaitFor(harness.SlowTimeout, "only "+owner.Name+" has the address", func(context.Context) error {
				if strings.Contains(env.Shell(backup.Host.Name(), "ip -n "+backup.Name+" addr"), shared) {
					return fmt.Errorf("%s has it", backup.Name)
				}
				body, err := env.Fetch(env.Host(1), "client", shared)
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
		env := env.InSubtest(t)
		for i, name := range []string{"twin.local", "twin-2.local"} { // one of them finds the name taken
			_, await := start(env, all[i], "[server]\nenable-dbus=no\nhost-name=twin", "avahi-daemon", "--no-drop-root", "--no-chroot", "--no-rlimits")
			await("Host name is " + name)
		}
	})
}
