//go:build linux

package underlay

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// waitForEndpoints waits until both WireGuard devices of h have a peer at an address.
func waitForEndpoints(env harness.Env, h *lab.Host, at netip.Addr) {
	env.T.Helper()
	for _, device := range []string{"heddle-wg0", "heddle-wg1"} {
		env.Must(harness.Eventually(env.T.Context(), harness.PunchTimeout, func(ctx context.Context) error {
			out, err := h.Output(ctx, harness.InNetns("heddle-wg", []string{"wg", "show", device, "endpoints"})...)
			if err == nil && !strings.Contains(out, "\t"+at.String()+":") {
				err = fmt.Errorf("%s of %s has no peer at %s:\n%s", device, h.Name(), at, out)
			}
			return err
		}))
	}
}

// Encrypted traffic between NATed workers is direct if their routers allow it, and relayed otherwise.
// Both workers have the same private address.
func TestHolePunching(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "sysctl", "wg")
	var wan *lab.Router
	t.Cleanup(func() { // runs after the hosts have left the cluster
		if wan != nil {
			wan.Close()
		}
	})
	env := harness.IngressEnv{Env: harness.StartHosts(t, cluster.Config{Managers: 1, Spare: 5})}
	cloud, a, b, routerA, routerB := env.Host(1), env.Host(2), env.Host(3), env.Host(4), env.Host(5)
	env.Client = env.Host(6)
	// Without an input filter, a probe that arrives too early takes the port that the worker needs.
	env.Must(env.NAT(lab.UnfilteredNAT, routerA, a))
	env.Must(env.NAT(lab.UnfilteredNAT, routerB, b))
	wan, err := env.Route(false)
	env.Must(err)
	for _, h := range env.Hosts() {
		env.MarkModified(h)
	}
	env.Must(env.Form(t.Context()))
	rawSockets := func(h *lab.Host) string { return env.Stdout(h, "awk '$2 ~ /:0011$/' /proc/net/raw") }
	env.Heddle(cloud, "network", "create", "sealed", "--encrypted")
	env.StartEchoBackend(cloud, "c", "--network", "sealed")
	if out := rawSockets(cloud); out != "" {
		t.Errorf("a cluster without NATed nodes has a raw UDP socket: %s", out)
	}
	token := env.Heddle(cloud, "token", "create", "worker", "-q")
	for _, h := range []*lab.Host{a, b} {
		env.Heddle(h, "join", cloud.Addr().String(), "--token", token)
	}
	env.Heddle(cloud, "service", "create", "shop", "--network", "sealed", "--publish", "8080:80", "--publish", "8080:80/udp")
	env.Heddle(a, "attach", "a", "--network", "sealed")
	env.StartEchoBackend(b, "b", "--network", "sealed", "--service", "shop")
	addrB, addrC := env.Endpoint(b, "b").IPv4.Addr(), env.Endpoint(cloud, "c").IPv4.Addr()

	// download needs full-size packets.
	download := func(env harness.IngressEnv, from netip.Addr) {
		env.T.Helper()
		env.Must(harness.Eventually(env.T.Context(), harness.SlowTimeout, func(context.Context) error {
			c, err := harness.ConnSpec{NS: harness.NetnsPath(a, "a"), Proto: "tcp", To: netip.AddrPortFrom(from, 80)}.Dial()
			if err != nil {
				return err
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(harness.SlowTimeout / 2))
			if _, err = c.Write([]byte("!")); err == nil {
				_, err = io.ReadFull(c, make([]byte, harness.DownloadSize))
			}
			return err
		}))
	}
	direct := func(env harness.IngressEnv) {
		env.T.Helper()
		env.WaitForPath(a, b, "direct "+routerB.Addr().String()+" hole punching succeeded")
		env.WaitForPath(b, a, "direct "+routerA.Addr().String()+" hole punching succeeded")
		waitForEndpoints(env.Env, a, routerB.Addr())
		waitForEndpoints(env.Env, b, routerA.Addr())
		download(env, addrB)
	}
	relayed := func(env harness.IngressEnv, reasonAtA, reasonAtB string) {
		env.T.Helper()
		env.WaitForPath(a, b, "relayed - "+reasonAtA)
		env.WaitForPath(b, a, "relayed - "+reasonAtB)
		waitForEndpoints(env.Env, a, netip.MustParseAddr("127.0.0.1"))
		download(env, addrB)
	}
	// reconnect gives a router a new public address, which also removes its mappings.
	reconnect := func(env harness.IngressEnv, kind lab.NATKind, router *lab.Host, last byte) {
		env.T.Helper()
		at := router.Addr().As4()
		at[3] = last
		env.Must(env.SetNAT(kind, router))
		env.Must(wan.SetAddr(router, netip.AddrFrom4(at)))
	}
	ingress := func(env harness.IngressEnv) {
		env.T.Helper()
		env.WaitFor(harness.SlowTimeout, "the backend at home replies", func(context.Context) error {
			_, _, err := env.ClientConn("tcp", cloud.Addr(), 8080).Request()
			return err
		})
		env.AwaitSourceIP(true, env.ClientConn("tcp", cloud.Addr(), 8080), env.ClientConn("udp", cloud.Addr(), 8080))
	}

	env.Step("masquerading routers", func(env harness.IngressEnv) {
		direct(env)
		env.WaitForPath(a, cloud, "direct "+cloud.Addr().String()+" the peer is not behind NAT")
		env.WaitForPath(cloud, b, "direct "+routerB.Addr().String()+" this node is not behind NAT")
		if rawSockets(cloud) == "" {
			env.T.Error("the relay has no raw UDP socket")
		}
		env.WaitForOutput(a, []string{"network", "inspect", "sealed", "--format", "mtu {{.MTU}}"}, "mtu 1280")
		env.WaitForOutput(a, []string{"status"}, "\npaths\n", "hole punching succeeded")
		env.WaitForOutput(a, []string{"doctor", "-v"}, "n3: direct to "+routerB.Addr().String())
		env.WaitForOutput(cloud, []string{"doctor", "-v"}, "n2: direct to "+routerA.Addr().String())
		env.WaitFor(harness.SlowTimeout, "the metrics have the path", func(ctx context.Context) error {
			metrics, err := cluster.Fetch(ctx, a, "/metrics")
			if want := `heddle_peer_path_info{path="direct",peer="n3",`; err == nil && !strings.Contains(string(metrics), want) {
				err = fmt.Errorf("the metrics lack %s", want)
			}
			return err
		})
		ingress(env)
		env.Must(env.SetNAT(lab.HomeNAT, routerA))
		env.Must(env.SetNAT(lab.HomeNAT, routerB))
	})
	env.Step("a restart keeps the direct path", func(env harness.IngressEnv) {
		done := env.StartPing(a, "a", addrB)
		env.Must(b.StopDaemon())
		env.WaitForPath(a, b, "direct "+routerB.Addr().String()+" no reply")
		env.Must(b.StartDaemon())
		direct(env)
		done()
	})
	env.Step("the direct path fails", func(env harness.IngressEnv) {
		env.Sh(routerA, "nft 'add table ip cut; add chain ip cut forward { type filter hook forward priority 0; }; add rule ip cut forward ip saddr "+routerB.Addr().String()+" drop'")
		relayed(env, "the direct path failed", "the direct path failed")
		env.Sh(routerA, "nft delete table ip cut")
		direct(env)
	})
	env.Step("new public address", func(env harness.IngressEnv) {
		reconnect(env, lab.HomeNAT, routerB, 105)
		direct(env)
	})
	env.Step("symmetric NAT", func(env harness.IngressEnv) {
		reconnect(env, lab.SymmetricNAT, routerB, 106)
		relayed(env, "the peer is behind symmetric NAT", "this node is behind symmetric NAT")
		env.WaitForPath(cloud, b, "direct "+routerB.Addr().String())
	})
	env.Step("key rotation with a direct and a relayed peer", func(env harness.IngressEnv) {
		download(env, addrC)
		old := env.WireGuardPeers(b)
		done := env.StartPing(a, "a", addrC)
		env.Heddle(a, "key", "rotate")
		done()
		env.WaitFor(harness.SlowTimeout, "n3 has both new keys of n2", func(context.Context) error {
			now := env.WireGuardPeers(b)
			for key := range strings.FieldsSeq(old) {
				now = strings.ReplaceAll(now, key, "")
			}
			if n := len(strings.Fields(now)); n != 2 {
				return fmt.Errorf("%d new keys", n)
			}
			return nil
		})
		if log := a.DaemonLog(); strings.Contains(log, "that a peer was still using") {
			env.T.Error("a peer did not switch devices")
		}
		download(env, addrB)
		waitForEndpoints(env.Env, a, cloud.Addr())
	})
	env.Step("UDP is blocked", func(env harness.IngressEnv) {
		env.Must(env.SetNAT(lab.NoUDPNAT, routerB))
		env.WaitForPath(cloud, b, "relayed - UDP is blocked between the peer")
		env.WaitForPath(b, cloud, "relayed - UDP is blocked between this node")
		download(env, addrB)
		ingress(env)
	})
}
