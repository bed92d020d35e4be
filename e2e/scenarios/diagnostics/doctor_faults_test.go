//go:build linux

package diagnostics

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// deleteKernelState is a script that deletes FDB entries, neighbors, an nftables table, routes and
// the name of a namespace.
const deleteKernelState = `for n in $(ip netns list | grep -o "^heddle-[^ ]*"); do
	bridge -n $n fdb show | grep " dst " | while read mac _ dev _; do bridge -n $n fdb del $mac dev $dev self; done
	ip -n $n neigh flush all nud permanent
	ip netns exec $n nft delete table inet heddle
done
ip -n web route flush table main
ip netns del till`

// repeatInBackground returns a command that runs line in a background loop, like a misconfigured
// service.
func repeatInBackground(line string) string {
	return "printf '%s' 'while :; do " + line + "; sleep 0.2; done' > /run/cleaner && (sh /run/cleaner >/dev/null 2>&1 &)"
}

// doctorScenarios starts three managers and a spare host, and returns them with the faults to
// inject.
func doctorScenarios(t *testing.T) (harness.Env, []doctorScenario) {
	dir := t.TempDir() // before the hosts, which run programs from it until they are removed
	env := harness.StartCluster(t, cluster.Config{Managers: 3, Spare: 1})
	a, b, c, d := env.Host(1), env.Host(2), env.Host(3), env.Host(4)
	env.StartResolvers(env.Hosts()...)
	env.Heddle(a, "network", "create", "blue", "-o", "mtu=1450") // so that it does not adapt to a smaller path
	env.Attach(a, "web", "blue")
	env.Attach(a, "self", "blue", "--host")
	env.Attach(b, "db", "blue")
	far := env.Attach(c, "far", "blue").IPv4.Addr().String()
	db := env.Endpoint(b, "db").IPv4.Addr().String()
	env.Heddle(a, "network", "create", "sealed", "--encrypted")
	env.Attach(a, "safe", "sealed")
	vault := env.Attach(b, "vault", "sealed").IPv4.Addr().String()
	env.Heddle(a, "service", "create", "shop", "--network", "blue", "--port", "80")
	env.Attach(a, "till", "blue", "--service", "shop")
	env.Sh(a, "ip netns exec till busybox httpd -p 80 -h /etc")
	env.Sh(b, "ip netns exec db busybox httpd -p 80 -h /etc")
	env.Heddle(a, "network", "create", "tiny", "--subnet", "10.99.0.0/30")

	ping := func(to string) string { return "ping -c 1 -W 1 " + to }
	all := losslessPing(far)
	overlay := "$(ip netns list | grep -o '^heddle-[^ ]*' | head -1)"
	return env, []doctorScenario{
		{
			name:         "an underlay port is blocked in one direction",
			traceArgs:    "web db",
			wantTrace:    "host's firewall on n2: a rule in the chain",
			host:         a,
			symptomCheck: netnsPrefix("web") + ping(db),
			faultHost:    b,
			inject:       "nft 'table inet other { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }'",
			wantFinding:  "VXLAN is blocked",
			cleanup:      "nft delete table inet other",
		},
		{
			name:         "the path MTU is below the link MTU",
			traceArgs:    "web db",
			wantTrace:    "underlay on n1: via eth0, packets of 1400 bytes pass",
			host:         a,
			symptomCheck: netnsPrefix("web") + "ping -M dont -s 1400 -c 1 -W 1 " + db,
			setup: func(env harness.Env) {
				if err := env.SetMTU(b, 1400); err != nil {
					env.T.Fatal(err)
				}
			},
			faultHost:   b,
			inject:      "ip link set eth0 mtu 1500",
			wantFinding: "large packets are dropped",
			teardown: func(env harness.Env) {
				if err := errors.Join(env.SetMTU(a, 1500), env.SetMTU(b, 1500)); err != nil {
					env.T.Error(err)
				}
			},
		},
		{
			name:         "bridge-nf is on",
			host:         a,
			symptomCheck: "ip netns exec " + overlay + " sysctl -n net.bridge.bridge-nf-call-iptables | grep 0",
			inject:       "ip netns exec " + overlay + " sysctl -w net.bridge.bridge-nf-call-iptables=1",
			repairedKind: "namespace",
		},
		{
			// The two nodes fall back to a relay at some point, and trace can then ask n2.
			name:         "rp_filter is strict",
			traceArgs:    "web db",
			wantTrace:    "node on n2: .*(no response within|is unreachable|failed to contact node)|underlay on n1: .*(does not reach n2|between n1 and n2)",
			host:         a,
			symptomCheck: netnsPrefix("web") + ping(db),
			inject: "ip link add side link eth0 type macvlan mode bridge && sysctl -qw net.ipv4.conf.side.arp_ignore=1 && ip link set side up" +
				" && ip neigh add " + b.Addr().String() + " lladdr " + env.MACOf(b) + " dev side nud permanent" +
				" && ip route add " + b.Addr().String() + " dev side src " + a.Addr().String() +
				" && sysctl -qw net.ipv4.conf.eth0.rp_filter=1",
			wantFinding: "strict on eth0",
			cleanup:     "ip link del side; sysctl -qw net.ipv4.conf.eth0.rp_filter=0",
		},
		{
			name:         "checksum offload is broken",
			traceArgs:    "web db --port 80",
			wantTrace:    "a NIC may be computing checksums incorrectly",
			host:         a,
			symptomCheck: netnsPrefix("web") + "timeout 3 busybox wget -q -O /dev/null http://" + db + "/hostname",
			inject:       insertBrokenNIC(a, env.MACOf(a)),
			wantFinding:  "is lost with checksum offload inside VXLAN",
			cleanup:      removeBrokenNIC(a),
		},
		{
			name:        "the neighbour table is full",
			host:        a,
			inject:      "ip link add side type bridge && ip link set side up && " + strings.Join(probe.Args("neighbors", nearNeighborLimit(env), "side"), " "),
			wantFinding: "in use across all namespaces",
			cleanup:     "ip link del side",
		},
		{
			name:         "conntrack is full",
			host:         a,
			symptomCheck: netnsPrefix("web") + ping(b.Addr().String()),
			inject:       strings.Join(probe.Args("flows", "1000000"), " "),
			wantFinding:  "connections, and the limit is",
			cleanup:      strings.Join(probe.Args("flows", "0"), " "),
		},
		{
			name:         "WireGuard is blocked",
			traceArgs:    "safe vault",
			wantTrace:    "underlay on n1: via WireGuard",
			host:         a,
			symptomCheck: netnsPrefix("safe") + ping(vault),
			faultHost:    b,
			inject:       "nft 'table inet other { chain in { type filter hook input priority 0; udp dport 5379 drop; }; }'",
			wantFinding:  "WireGuard is blocked in",
			cleanup:      "nft delete table inet other",
		},
		{
			name:         "a full disk",
			host:         c,
			symptomCheck: "head -c 1M /dev/zero > /var/lib/heddle/try && rm /var/lib/heddle/try",
			setup:        func(env harness.Env) { shareSmallDisk(env, c) },
			inject:       "head -c 1G /dev/zero > /var/log/app.log 2>/dev/null || true",
			wantFinding:  "MiB free in /var/lib/heddle",
		},
		{
			name:         "a blackhole route",
			traceArgs:    "self far",
			wantTrace:    "route on n1: dropped by the route `blackhole",
			host:         a,
			symptomCheck: ping(far),
			inject:       "ip route add blackhole " + far,
			wantFinding:  "drops traffic from self to network blue",
		},
		{
			name:         "the same subnet on the host",
			traceArgs:    "self far",
			wantTrace:    "route on n1: via side",
			host:         a,
			symptomCheck: ping(far),
			inject:       "ip link add side type bridge && ip link set side up && ip addr add " + far[:strings.LastIndex(far, ".")] + ".100/25 dev side",
			wantFinding:  "on side overlaps",
			cleanup:      "ip link del side",
		},
		{
			name:         "two hosts with one address",
			traceArgs:    "db web",
			wantTrace:    "node on n1",
			host:         b,
			symptomCheck: netnsPrefix("db") + ping(env.Endpoint(a, "web").IPv4.Addr().String()),
			faultHost:    d,
			inject:       "ip addr add " + b.Addr().String() + "/24 dev eth0 && " + strings.Join(probe.Args("announce", "eth0", b.Addr().String()), " "),
			wantFinding:  "another machine",
			placeholder:  "INTERFACE=eth0",
		},
		{
			name: "a cloned node",
			host: d,
			setup: func(env harness.Env) {
				env.CopyState(c, d)
				if err := d.StartDaemon(); err != nil {
					env.T.Fatal(err)
				}
			},
			wantFinding: "identity is already in use",
		},
		{
			name:         "a full subnet",
			host:         a,
			symptomCheck: "heddle attach more --network tiny && heddle detach more",
			inject:       "heddle attach only --network tiny",
			wantFinding:  "network tiny has no free address",
			cleanup:      "heddle detach only",
		},
		{
			name:         "dead backends",
			traceArgs:    "web shop --port 80",
			wantTrace:    "listener on n1: nothing listens on port 80/tcp",
			host:         a,
			symptomCheck: netnsPrefix("web") + "timeout 2 busybox wget -q -O /dev/null http://shop/hostname",
			inject:       "kill $(pidof busybox)",
			wantFinding:  "service shop in network blue has no working backend",
			placeholder:  "PROGRAM=busybox httpd -p 80 -h /etc",
		},
		{
			name:         "an unreachable upstream resolver",
			host:         b,
			symptomCheck: netnsPrefix("db") + "timeout 1 getent hosts out.example",
			inject:       "echo nameserver 192.0.2.1 > /etc/resolv.conf",
			wantFinding:  "workloads cannot resolve external names",
			placeholder:  "ADDRESS=127.0.0.53",
		},
		{
			name:         "a chain that ends in reject",
			traceArgs:    "web db",
			wantTrace:    "host's firewall on n2: the chain `inet zones",
			host:         a,
			symptomCheck: "busybox nc -w 1 " + b.Addr().String() + " 5377 </dev/null",
			faultHost:    b,
			inject:       "nft 'table inet zones { chain filter_INPUT { type filter hook input priority filter + 10; ct state established,related accept; iifname lo accept; tcp dport 22 accept; reject with icmpx admin-prohibited; }; }'",
			wantFinding:  "n2",
			cleanup:      "nft delete table inet zones",
			setup: func(env harness.Env) {
				env.Heddle(a, "trace", "web", "db") // once the rules are in place, only an established connection reaches n2
			},
		},
		{
			name:         "a workload's own firewall",
			traceArgs:    "web db",
			wantTrace:    "workload's firewall on n2",
			host:         a,
			symptomCheck: netnsPrefix("web") + ping(db),
			faultHost:    b,
			inject:       netnsPrefix("db") + "nft 'table inet own { chain in { type filter hook input priority 0; policy drop; }; }'",
			wantFinding:  "db on n2 does not respond to",
			cleanup:      netnsPrefix("db") + "nft delete table inet own",
		},
		{
			name:         "kernel state is deleted repeatedly",
			host:         a,
			symptomCheck: all,
			inject:       repeatInBackground(deleteKernelState),
			wantFinding:  "keeps removing heddle's kernel objects",
		},
		{
			name:         "another process flushes the ruleset",
			host:         a,
			symptomCheck: netnsPrefix("web") + "sh -c 'for i in $(seq 30); do " + "ping -q -c 1 -W 0.3 " + b.Addr().String() + " || exit 1; done'",
			inject:       repeatInBackground("nft flush ruleset"),
			wantFinding:  "keeps removing heddle's kernel objects",
		},
		{
			name:         "no quorum",
			host:         a,
			symptomCheck: "heddle node update n1 --availability active",
			setup: func(env harness.Env) {
				if err := errors.Join(b.KillDaemon(), c.KillDaemon()); err != nil {
					env.T.Fatal(err)
				}
			},
			wantFinding: "of 3 managers are reachable",
		},
		{
			name: "clock skew",
			host: a,
			setup: func(env harness.Env) {
				err := c.StopDaemon()
				env.SetClock(dir, 2*time.Hour, c)
				if err = errors.Join(err, c.StartDaemon()); err != nil {
					env.T.Fatal(err)
				}
			},
			wantFinding: "differs from the other nodes by 2h0m",
		},
		{
			name: "a certificate is about to expire",
			host: a,
			setup: func(env harness.Env) { // the hosts were off for 80 days, and two still are
				err := errors.Join(a.KillDaemon(), b.KillDaemon(), c.KillDaemon())
				env.SetClock(dir, 80*24*time.Hour, a, b, c)
				if err = errors.Join(err, a.StartDaemon()); err != nil {
					env.T.Fatal(err)
				}
			},
			wantFinding: "renewal has been failing",
		},
	}
}

// nearNeighborLimit returns a number of neighbors just below the kernel's limit.
func nearNeighborLimit(env harness.Env) string {
	env.T.Helper()
	b, err := os.ReadFile("/proc/sys/net/ipv4/neigh/default/gc_thresh3")
	limit, parseErr := strconv.Atoi(strings.TrimSpace(string(b)))
	if err = errors.Join(err, parseErr); err != nil {
		env.T.Fatal(err)
	}
	return fmt.Sprint(limit / 100 * 96)
}

// insertBrokenNIC returns a command that puts a simulated NIC with broken checksum offload between
// a host and its switch.
func insertBrokenNIC(h *lab.Host, mac string) string {
	return fmt.Sprintf("ip netns add card && ip link set eth0 netns card name wire && ip link add eth0 address %s type veth peer name port netns card && ip -n card link set port up && ip -n card link set wire up && %s && (ip netns exec card %s >/run/card.log 2>&1 &)", mac, configureEth0(h), strings.Join(probe.Args("spoil", "port", "wire"), " "))
}

// removeBrokenNIC returns a command that undoes insertBrokenNIC.
func removeBrokenNIC(h *lab.Host) string {
	return "ip link del eth0 && ip -n card link set wire netns 1 name eth0 && " + configureEth0(h) + " && ip netns del card"
}

func configureEth0(h *lab.Host) string {
	gateway := netip.MustParseAddr("192.168.77.254")
	return fmt.Sprintf("ip addr add %s/24 dev eth0 && ip link set eth0 up && ip route add default via %s", h.Addr(), gateway)
}

// shareSmallDisk puts a host's daemon state and /var/log on one small file system until the test
// ends.
func shareSmallDisk(env harness.Env, h *lab.Host) {
	env.T.Helper()
	if err := h.StopDaemon(); err != nil {
		env.T.Fatal(err)
	}
	env.Sh(h, "mkdir /run/small && mount -t tmpfs -o size=600m tmpfs /run/small && mkdir /run/small/log && cp -a /var/lib/heddle /run/small/ && mount --bind /run/small/heddle /var/lib/heddle && mount --bind /run/small/log /var/log")
	if err := h.StartDaemon(); err != nil {
		env.T.Fatal(err)
	}
}

// losslessPing returns a command that succeeds only if none of 40 pings from web to an address is
// lost.
func losslessPing(to string) string {
	return netnsPrefix("web") + "ping -q -c 40 -i 0.02 -W 1 " + to + " | grep -q ' 0% packet loss'"
}
