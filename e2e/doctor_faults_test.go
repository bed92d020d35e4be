//go:build linux

package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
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
func doctorScenarios(t *testing.T) (world, []doctorScenario) {
	old := build(t, format1)
	w := startHosts(t, cluster.Config{Managers: 3, Spare: 1})
	a, b, c, d := w.Host(1), w.Host(2), w.Host(3), w.Host(4)
	runs := func(file string, hosts ...*lab.Host) {
		for _, h := range hosts {
			if err := h.StopDaemon(); err != nil {
				t.Fatal(err)
			}
			h.Install(file)
			if err := h.StartDaemon(); err != nil {
				t.Fatal(err)
			}
		}
	}
	runs(old, a, b, c)
	if err := w.Form(t.Context()); err != nil {
		t.Fatal(err)
	}
	runs("", a, b)
	w.haveNameServers(w.Hosts()...)
	w.ok(a, "network", "create", "blue")
	w.attach(a, "web", "blue")
	w.attach(a, "self", "blue", "--host")
	w.attach(b, "db", "blue")
	far := w.attach(c, "far", "blue").IPv4.Addr().String()
	db := w.endpoint(b, "db").IPv4.Addr().String()
	w.ok(a, "network", "create", "sealed", "--encrypted")
	w.attach(a, "safe", "sealed")
	vault := w.attach(b, "vault", "sealed").IPv4.Addr().String()
	w.ok(a, "service", "create", "shop", "--network", "blue", "--port", "80")
	w.attach(a, "till", "blue", "--service", "shop")
	w.sh(a, "ip netns exec till busybox httpd -p 80 -h /etc")
	w.sh(b, "ip netns exec db busybox httpd -p 80 -h /etc")
	w.ok(a, "network", "create", "tiny", "--subnet", "10.99.0.0/30")

	ping := func(to string) string { return "ping -c 1 -W 1 " + to }
	all, dir := losslessPing(far), t.TempDir()
	overlay := "$(ip netns list | grep -o '^heddle-[^ ]*' | head -1)"
	return w, []doctorScenario{
		{name: "an outdated version", at: a, says: "requires an upgrade of n3", on: c},
		{name: "an underlay port is blocked in one direction", trace: "web db", lost: "host's firewall on n2: a rule in the chain", at: a, works: within("web") + ping(db), on: b, make: "nft 'table inet other { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }'", says: "VXLAN is blocked", end: "nft delete table inet other"},
		{name: "the path MTU is below the link MTU", trace: "web db", lost: "underlay on n1: via eth0, packets of 1400 bytes pass", at: a, works: within("web") + "ping -M dont -s 1400 -c 1 -W 1 " + db, begin: func(w world) {
			if err := w.SetMTU(b, 1400); err != nil {
				w.t.Fatal(err)
			}
		}, on: b, make: "ip link set eth0 mtu 1500", says: "large packets are dropped", after: func(w world) {
			if err := errors.Join(w.SetMTU(a, 1500), w.SetMTU(b, 1500)); err != nil {
				w.t.Error(err)
			}
		}},
		{name: "bridge-nf is on", at: a, works: "ip netns exec " + overlay + " sysctl -n net.bridge.bridge-nf-call-iptables | grep 0", make: "ip netns exec " + overlay + " sysctl -w net.bridge.bridge-nf-call-iptables=1", heals: "namespace"},
		{
			name: "rp_filter is strict", trace: "web db", lost: "node on n2: no response within", at: a, works: within("web") + ping(db), make: "ip link add side link eth0 type macvlan mode bridge && sysctl -qw net.ipv4.conf.side.arp_ignore=1 && ip link set side up && ip neigh add " + b.Addr().String() + " lladdr " + w.macOf(b) + " dev side nud permanent && ip route add " + b.Addr().String() + " dev side src " + a.Addr().String() + " && sysctl -qw net.ipv4.conf.eth0.rp_filter=1",
			says: "strict on eth0", end: "ip link del side; sysctl -qw net.ipv4.conf.eth0.rp_filter=0",
		},
		{name: "checksum offload is broken", trace: "web db --port 80", lost: "underlay on n1", at: a, works: within("web") + "timeout 3 busybox wget -q -O /dev/null http://" + db + "/hostname", make: insertBrokenNIC(a, w.macOf(a)), says: "is lost with checksum offload inside VXLAN", end: removeBrokenNIC(a)},
		{name: "the neighbour table is full", at: a, make: "ip link add side type bridge && ip link set side up && " + strings.Join(probe.Args("neighbors", w.mostNeighbors(), "side"), " "), says: "in use across all namespaces", end: "ip link del side"},
		{name: "conntrack is full", at: a, works: within("web") + ping(b.Addr().String()), make: strings.Join(probe.Args("flows", "1000000"), " "), says: "connections, and the limit is", end: strings.Join(probe.Args("flows", "0"), " ")},
		{name: "WireGuard is blocked", trace: "safe vault", lost: "underlay on n1: via WireGuard", at: a, works: within("safe") + ping(vault), on: b, make: "nft 'table inet other { chain in { type filter hook input priority 0; udp dport 5379 drop; }; }'", says: "WireGuard is blocked in", end: "nft delete table inet other"},
		{name: "a full disk", at: c, works: "head -c 1M /dev/zero > /var/lib/heddle/try && rm /var/lib/heddle/try", begin: func(w world) { w.shareSmallDisk(c) }, make: "head -c 1G /dev/zero > /var/log/app.log 2>/dev/null || true", says: "MiB free in /var/lib/heddle"},
		{name: "a blackhole route", trace: "self far", lost: "route on n1: dropped by the route `blackhole", at: a, works: ping(far), make: "ip route add blackhole " + far, says: "drops traffic from self to network blue"},
		{name: "the same subnet on the host", trace: "self far", lost: "route on n1: via side", at: a, works: ping(far), make: "ip link add side type bridge && ip link set side up && ip addr add " + far[:strings.LastIndex(far, ".")] + ".100/25 dev side", says: "on side overlaps", end: "ip link del side"},
		{name: "two hosts with one address", trace: "db web", lost: "node on n1", at: b, works: within("db") + ping(w.endpoint(a, "web").IPv4.Addr().String()), on: d, make: "ip addr add " + b.Addr().String() + "/24 dev eth0 && " + strings.Join(probe.Args("announce", "eth0", b.Addr().String()), " "), says: "another machine", fill: "LINK=eth0"},
		{name: "a cloned node", at: d, begin: func(w world) {
			w.copyState(c, d)
			if err := d.StartDaemon(); err != nil {
				w.t.Fatal(err)
			}
		}, says: "identity is already in use"},
		{name: "a full subnet", at: a, works: "heddle attach more --network tiny && heddle detach more", make: "heddle attach only --network tiny", says: "network tiny has no free address", end: "heddle detach only"},
		{name: "dead backends", trace: "web shop --port 80", lost: "listener on n1: nothing listens on port 80/tcp", at: a, works: within("web") + "timeout 2 busybox wget -q -O /dev/null http://shop/hostname", make: "kill $(pidof busybox)", says: "service shop in network blue has no working backend", fill: "PROGRAM=busybox httpd -p 80 -h /etc"},
		{name: "an unreachable upstream resolver", at: b, works: within("db") + "timeout 1 getent hosts out.example", make: "echo nameserver 192.0.2.1 > /etc/resolv.conf", says: "workloads cannot resolve external names", fill: "ADDRESS=127.0.0.53"},
		{name: "a chain that ends in reject", trace: "web db", lost: "host's firewall on n2: the chain `inet zones", at: a, works: "busybox nc -w 1 " + b.Addr().String() + " 5377 </dev/null", on: b, make: "nft 'table inet zones { chain filter_INPUT { type filter hook input priority filter + 10; ct state established,related accept; iifname lo accept; tcp dport 22 accept; reject with icmpx admin-prohibited; }; }'", says: "n2", end: "nft delete table inet zones", begin: func(w world) {
			w.ok(a, "trace", "web", "db") // once the rules are in place, only an established connection reaches n2
		}},
		{name: "a workload's own firewall", trace: "web db", lost: "own firewall on n2", at: a, works: within("web") + ping(db), on: b, make: within("db") + "nft 'table inet own { chain in { type filter hook input priority 0; policy drop; }; }'", says: "db on n2 does not respond to", end: within("db") + "nft delete table inet own"},
		{name: "kernel state is deleted repeatedly", at: a, works: all, make: repeatInBackground(deleteKernelState), says: "keeps removing heddle's kernel objects"},
		{name: "another process flushes the ruleset", at: a, works: within("web") + "sh -c 'for i in $(seq 30); do " + "ping -q -c 1 -W 0.3 " + b.Addr().String() + " || exit 1; done'", make: repeatInBackground("nft flush ruleset"), says: "keeps removing heddle's kernel objects"},
		{name: "no quorum", at: a, works: "heddle node update n1 --availability active", begin: func(w world) {
			if err := errors.Join(b.KillDaemon(), c.KillDaemon()); err != nil {
				w.t.Fatal(err)
			}
		}, says: "of 3 managers are reachable"},
		{name: "clock skew", at: a, begin: func(w world) {
			err := c.StopDaemon()
			w.setClock(dir, 2*time.Hour, c)
			if err = errors.Join(err, c.StartDaemon()); err != nil {
				w.t.Fatal(err)
			}
		}, says: "differs from the other nodes by 2h0m"},
		{name: "a certificate is about to expire", at: a, begin: func(w world) { // the hosts were off for 80 days, and two still are
			err := errors.Join(a.KillDaemon(), b.KillDaemon(), c.KillDaemon())
			w.setClock(dir, 80*24*time.Hour, a, b, c)
			if err = errors.Join(err, a.StartDaemon()); err != nil {
				w.t.Fatal(err)
			}
		}, says: "renewal has been failing"},
	}
}

// setClock offsets the clock of heddle processes that start on hosts from now on.
func (w world) setClock(dir string, off time.Duration, hosts ...*lab.Host) {
	w.t.Helper()
	program, err := cluster.Bin()
	if err != nil {
		w.t.Fatal(err)
	}
	file := filepath.Join(dir, "heddle")
	line := strings.Join(probe.Args("clock", "/run/clock", filepath.Join(program, "heddle")), " ")
	if err := os.WriteFile(file, []byte("#!/bin/sh\nexec "+line+" \"$@\"\n"), 0o755); err != nil {
		w.t.Fatal(err)
	}
	for _, h := range hosts {
		w.sh(h, fmt.Sprintf("echo %d > /run/clock", int(off.Seconds())))
		h.Install(file)
	}
}

// mostNeighbors returns a number of neighbors just below the kernel's limit.
func (w world) mostNeighbors() string {
	w.t.Helper()
	b, err := os.ReadFile("/proc/sys/net/ipv4/neigh/default/gc_thresh3")
	most, bad := strconv.Atoi(strings.TrimSpace(string(b)))
	if err = errors.Join(err, bad); err != nil {
		w.t.Fatal(err)
	}
	return fmt.Sprint(most / 100 * 96)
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
func (w world) shareSmallDisk(h *lab.Host) {
	w.t.Helper()
	if err := h.StopDaemon(); err != nil {
		w.t.Fatal(err)
	}
	w.sh(h, "mkdir /run/small && mount -t tmpfs -o size=600m tmpfs /run/small && mkdir /run/small/log && cp -a /var/lib/heddle /run/small/ && mount --bind /run/small/heddle /var/lib/heddle && mount --bind /run/small/log /var/log")
	if err := h.StartDaemon(); err != nil {
		w.t.Fatal(err)
	}
}

// losslessPing returns a command that succeeds only if none of 40 pings from web to an address is
// lost.
func losslessPing(to string) string {
	return within("web") + "ping -q -c 40 -i 0.02 -W 1 " + to + " | grep -q ' 0% packet loss'"
}
