//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/e2e/vm"
)

// The main features work with kernel WireGuard on the oldest supported kernel, on a recent one, and on arm64.
//
//heddle:tier kernels
func TestSupportedKernels(t *testing.T) {
	for _, tt := range []struct {
		kernel          vm.Kernel
		uname, fastPath string
	}{
		{vm.ARM64, `aarch64$`, "^first stage"},
		{vm.Linux510, `^5\.10\.`, "^off.*require Linux 5.11"},
		{vm.Linux612, `^6\.12\.`, "^second stage"},
	} {
		t.Run(string(tt.kernel), func(t *testing.T) {
			env := ownHosts(t, vm.Config{Hosts: 3, Kernel: tt.kernel}).withRoles()
			plain := application{env, "plain", "shop", 8080, env.manager, env.hostA}
			sealed := application{env, "sealed", "vault", 8081, env.hostA, env.manager}

			env.step("cluster", func() {
				env.awaitOutput(env.manager, tt.uname, "uname", "-rm")
				for _, h := range env.Hosts() {
					env.script(h, `echo 'metrics-address = "127.0.0.1:9377"' >/etc/heddle/heddle.toml`)
				}
				if err := enableDaemons(t.Context(), env.Hosts()); err != nil {
					t.Fatal(err)
				}
				env.script(env.manager, `heddle init
					heddle network create plain --ipv6
					heddle network create sealed --ipv6 --encrypted`)
				env.join(env.hostA)
			})
			env.step("plain network", func() { plain.checkDualStack(false) })
			env.step("encrypted network", func() { sealed.checkDualStack(true) })
			env.step("shortcuts", func() {
				plain.checkShortcuts(tt.kernel != vm.Linux510)
				sealed.checkShortcuts(tt.kernel != vm.Linux510)
			})
			env.step("diagnostics", func() {
				env.awaitOutput(env.hostA, tt.fastPath, "heddle", "node", "inspect", "n2", "-f", "{{.FastPath}}")
				env.awaitOutput(env.hostA, "kernel WireGuard", "heddle", "doctor", "-v")
				if log := env.run(env.hostA, "journalctl", "-u", "heddle", "-o", "cat"); strings.Contains(log, "RemoveMemlock") {
					t.Errorf("the log has the eBPF library's advice for programmers:\n%s", log)
				}
			})
			env.step("key rotation and crash", sealed.checkRotationAndCrash)
			if tt.kernel != vm.Linux510 { // which has no threaded NAPI
				env.step("threaded NAPI", func() { env.checkThreadedNAPI(env.hostA) })
			}
			env.step("policies", func() {
				plain.checkPolicy()
				sealed.checkPolicy()
			})
			env.step("NATed pair", env.checkNATedPair)
		})
	}
}

// checkDualStack deploys the application, and checks both families and what the underlay shows of them.
func (a application) checkDualStack(encrypted bool) {
	a.deploy()
	a.check()

	client, backend := a.endpoint(a.from, a.client()), a.endpoint(a.to, a.backend())
	stopCapture := a.Capture()
	a.checkReachable(a.from, a.client(), backend)
	if n := countCleartext(stopCapture(), client, backend); (n == 0) != encrypted {
		a.t.Errorf("%d frames show the addresses of network %s", n, a.network)
	}

	for _, addr := range endpointAddrs(backend) { // full-size packets
		url := fmt.Sprintf("http://%s/bulk", netip.AddrPortFrom(addr, 80))
		a.script(a.from, "%s '%s' >/dev/null", strings.Join(probeInWorkload(a.client(), "fetch", "-timeout", "5m"), " "), url)
	}
}

// checkShortcuts downloads through the other node's published port. Only the routers that have shortcuts
// may have the conntrack settings for them.
func (a application) checkShortcuts(expected bool) {
	want := map[bool]string{false: "0", true: "[1-9]"}[expected]
	counter := regexp.MustCompile(fmt.Sprintf(`shortcut_packets_total\{network=%q\} %s`, a.network, want))
	nodes := []*vm.Host{a.from, a.to}

	// An emulated node can stall until its maps expire, and a whole download then takes the regular path.
	a.waitFor("the shortcuts' counters are as expected", func(context.Context) error {
		a.script(a.to, "%s http://%s:%d/bulk >/dev/null", strings.Join(probeArgs("fetch", "-timeout", "5m"), " "), a.from.Addr(), a.port)
		for _, h := range nodes {
			if !counter.MatchString(a.run(h, probeArgs("fetch", "http://127.0.0.1:9377/metrics")...)) {
				return fmt.Errorf("the metrics of %s do not match %s", h.Name(), counter)
			}
		}
		return nil
	})

	for _, h := range nodes {
		router := strings.TrimSpace(a.run(h, "heddle", "network", "inspect", a.network, "-f", "{{.Namespace}}"))
		a.awaitOutput(h, want, "ip", "netns", "exec", router, "cat", "/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal")
	}
}

// checkRotationAndCrash checks that traffic passes with new keys, without the daemon, and after its return.
func (a application) checkRotationAndCrash() {
	backend := a.endpoint(a.to, a.backend())
	a.run(a.from, "heddle", "key", "rotate")
	a.checkReachable(a.from, a.client(), backend)

	a.script(a.from, "systemctl kill --kill-whom=main --signal=KILL heddle; systemctl stop heddle")
	a.checkReachable(a.from, a.client(), backend)
	a.run(a.from, "systemctl", "start", "heddle")
	a.check()
}

// checkThreadedNAPI gives a WireGuard device the default of the kernels that can stall, as an earlier release
// would have left it. The daemon must turn it off.
func (env testEnv) checkThreadedNAPI(h *vm.Host) {
	const setting = "/sys/class/net/heddle-wg0/threaded"
	env.script(h, `systemctl stop heddle
		ip netns exec heddle-wg sh -ec 'echo 1 >%s; grep -q 1 %[1]s'
		systemctl start heddle`, setting)
	env.awaitOutput(h, "^0$", "ip", "netns", "exec", "heddle-wg", "cat", setting)
}

// checkNATedPair joins both workers from behind routers. Their traffic must take a punched hole, and the
// relay once UDP between them is blocked.
func (env testEnv) checkNATedPair() {
	a, b := env.hostA, env.hostB
	env.run(a, "heddle", "leave", "--force")
	env.script(env.manager, "heddle service rm shop vault; heddle network create wan --ipv6 --encrypted")
	for i, h := range []*vm.Host{a, b} {
		env.script(h, behindRouter, h.Addr(), i)
		env.join(h)
		env.run(h, "heddle", "attach", "on-"+h.Name(), "--network", "wan")
	}

	path := []string{"heddle", "status", "--format", `{{range .Peers}}{{if eq .Name "n3"}}{{.Path.Kind}} {{.Path.Addr}}{{end}}{{end}}`}
	peer := env.endpoint(b, "on-n3")
	env.awaitOutput(a, fmt.Sprintf("^direct %s:", b.Addr()), path...)
	env.awaitReachable(a, "on-n2", peer)

	env.script(a, "ip -n carrier route add blackhole %s", b.Addr())
	env.awaitOutput(a, "^relay", path...)
	env.awaitReachable(a, "on-n2", peer)
}

// behindRouter puts two namespaces between a host and its NIC. The router masquerades with the host's former
// address. The carrier is the hop at which the packets that open a NAT expire. The arguments are that
// address and a number for the LAN.
const behindRouter = `systemctl stop systemd-networkd.socket systemd-networkd
for ns in router carrier; do
	ip netns add $ns
	ip netns exec $ns sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
done
ip -batch - <<END
link set eth0 netns carrier
link add lan up type veth peer name lan netns router
addr add 172.30.%[2]d.2/24 dev lan
route add default via 172.30.%[2]d.1
END
ip -n router -batch - <<END
link set lan up
addr add 172.30.%[2]d.1/24 dev lan
link add wan up type veth peer name line netns carrier
addr add %[1]s/32 dev wan
route add default via 192.168.77.21%[2]d dev wan onlink
END
ip -n carrier -batch - <<END
link set eth0 up
link set line up
addr add 192.168.77.21%[2]d/24 dev eth0
route add %[1]s dev line
neigh add proxy %[1]s dev eth0
END
ip netns exec router nft 'table ip nat { chain out { type nat hook postrouting priority 100; oif wan masquerade; }; }'`
