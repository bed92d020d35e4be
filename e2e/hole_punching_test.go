//go:build linux

package e2e

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// punchTimeout covers the longest pause between two attempts at hole punching.
const punchTimeout = 2 * time.Minute

// waitForPath waits until h reports a path to peer that starts with want, which has the form
// "KIND ADDRESS REASON".
func (env testEnv) waitForPath(h, peer *lab.Host, want string) {
	env.t.Helper()
	format := `{{range .Peers}}{{if eq .Name "` + peer.Name() + `"}}{{.Path.Kind}} ` +
		`{{if .Path.Addr.IsValid}}{{.Path.Addr.Addr}}{{else}}-{{end}} {{.Path.Reason}}{{end}}{{end}}`
	env.must(eventually(env.t.Context(), punchTimeout, func(ctx context.Context) error {
		out, err := env.Do(ctx, h, "status", "--format", format)
		if err == nil && !strings.HasPrefix(out, want) {
			err = fmt.Errorf("the path from %s to %s is %q, want %q", h.Name(), peer.Name(), out, want)
		}
		return err
	}))
}

// waitForEndpoints waits until both WireGuard devices of h have a peer at an address.
func (env testEnv) waitForEndpoints(h *lab.Host, at netip.Addr) {
	env.t.Helper()
	for _, device := range []string{"heddle-wg0", "heddle-wg1"} {
		env.must(eventually(env.t.Context(), punchTimeout, func(ctx context.Context) error {
			out, err := h.Output(ctx, inNetns("heddle-wg", []string{"wg", "show", device, "endpoints"})...)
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
	t.Parallel()
	testenv.NeedTools(t, "sysctl", "wg")
	var wan *lab.Router
	t.Cleanup(func() { // runs after the hosts have left the cluster
		if wan != nil {
			wan.Close()
		}
	})
	env := ingressEnv{testEnv: startHosts(t, cluster.Config{Managers: 1, Spare: 5})}
	cloud, a, b, routerA, routerB := env.Host(1), env.Host(2), env.Host(3), env.Host(4), env.Host(5)
	env.client = env.Host(6)
	// Without an input filter, a probe that arrives too early takes the port that the worker needs.
	env.must(env.NAT(lab.UnfilteredNAT, routerA, a))
	env.must(env.NAT(lab.UnfilteredNAT, routerB, b))
	wan, err := env.Route(false)
	env.must(err)
	for _, h := range env.Hosts() {
		env.markModified(h)
	}
	env.must(env.Form(t.Context()))
	rawSockets := func(h *lab.Host) string { return env.stdout(h, "awk '$2 ~ /:0011$/' /proc/net/raw") }
	env.heddle(cloud, "network", "create", "sealed", "--encrypted")
	env.startEchoBackend(cloud, "c", "--network", "sealed")
	if out := rawSockets(cloud); out != "" {
		t.Errorf("a cluster without NATed nodes has a raw UDP socket: %s", out)
	}
	token := env.heddle(cloud, "token", "create", "worker", "-q")
	for _, h := range []*lab.Host{a, b} {
		env.heddle(h, "join", cloud.Addr().String(), "--token", token)
	}
	env.heddle(cloud, "service", "create", "shop", "--network", "sealed", "--publish", "8080:80", "--publish", "8080:80/udp")
	env.heddle(a, "attach", "a", "--network", "sealed")
	env.startEchoBackend(b, "b", "--network", "sealed", "--service", "shop")
	addrB, addrC := env.endpoint(b, "b").IPv4.Addr(), env.endpoint(cloud, "c").IPv4.Addr()

	// download needs full-size packets.
	download := func(env ingressEnv, from netip.Addr) {
		env.t.Helper()
		env.must(eventually(env.t.Context(), slowTimeout, func(context.Context) error {
			c, err := connSpec{ns: netnsPath(a, "a"), proto: "tcp", to: netip.AddrPortFrom(from, 80)}.dial()
			if err != nil {
				return err
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(slowTimeout / 2))
			if _, err = c.Write([]byte("!")); err == nil {
				_, err = io.ReadFull(c, make([]byte, downloadSize))
			}
			return err
		}))
	}
	direct := func(env ingressEnv) {
		env.t.Helper()
		env.waitForPath(a, b, "direct "+routerB.Addr().String()+" hole punching succeeded")
		env.waitForPath(b, a, "direct "+routerA.Addr().String()+" hole punching succeeded")
		env.waitForEndpoints(a, routerB.Addr())
		env.waitForEndpoints(b, routerA.Addr())
		download(env, addrB)
	}
	relayed := func(env ingressEnv, reasonAtA, reasonAtB string) {
		env.t.Helper()
		env.waitForPath(a, b, "relayed - "+reasonAtA)
		env.waitForPath(b, a, "relayed - "+reasonAtB)
		env.waitForEndpoints(a, netip.MustParseAddr("127.0.0.1"))
		download(env, addrB)
	}
	// reconnect gives a router a new public address, which also removes its mappings.
	reconnect := func(env ingressEnv, kind lab.NATKind, router *lab.Host, last byte) {
		env.t.Helper()
		at := router.Addr().As4()
		at[3] = last
		env.must(env.SetNAT(kind, router))
		env.must(wan.SetAddr(router, netip.AddrFrom4(at)))
	}
	ingress := func(env ingressEnv) {
		env.t.Helper()
		env.waitFor(slowTimeout, "the backend at home replies", func(context.Context) error {
			_, _, err := env.clientConn("tcp", cloud.Addr(), 8080).request()
			return err
		})
		env.awaitSourceIP(true, env.clientConn("tcp", cloud.Addr(), 8080), env.clientConn("udp", cloud.Addr(), 8080))
	}

	env.step("masquerading routers", func(env ingressEnv) {
		direct(env)
		env.waitForPath(a, cloud, "direct "+cloud.Addr().String()+" the peer is not behind NAT")
		env.waitForPath(cloud, b, "direct "+routerB.Addr().String()+" this node is not behind NAT")
		if rawSockets(cloud) == "" {
			env.t.Error("the relay has no raw UDP socket")
		}
		env.waitForOutput(a, []string{"network", "inspect", "sealed", "--format", "mtu {{.MTU}}"}, "mtu 1280")
		env.waitForOutput(a, []string{"status"}, "\npaths\n", "hole punching succeeded")
		env.waitForOutput(a, []string{"doctor", "-v"}, "n3: direct to "+routerB.Addr().String())
		env.waitForOutput(cloud, []string{"doctor", "-v"}, "n2: direct to "+routerA.Addr().String())
		env.waitFor(slowTimeout, "the metrics have the path", func(ctx context.Context) error {
			metrics, err := cluster.Fetch(ctx, a, "/metrics")
			if want := `heddle_peer_path_info{path="direct",peer="n3",`; err == nil && !strings.Contains(string(metrics), want) {
				err = fmt.Errorf("the metrics lack %s", want)
			}
			return err
		})
		ingress(env)
		env.must(env.SetNAT(lab.HomeNAT, routerA))
		env.must(env.SetNAT(lab.HomeNAT, routerB))
	})
	env.step("a restart keeps the direct path", func(env ingressEnv) {
		done := env.startPing(a, "a", addrB)
		env.must(b.StopDaemon())
		env.waitForPath(a, b, "direct "+routerB.Addr().String()+" no reply")
		env.must(b.StartDaemon())
		direct(env)
		done()
	})
	env.step("the direct path fails", func(env ingressEnv) {
		env.sh(routerA, "nft 'add table ip cut; add chain ip cut forward { type filter hook forward priority 0; }; add rule ip cut forward ip saddr "+routerB.Addr().String()+" drop'")
		relayed(env, "the direct path failed", "the direct path failed")
		env.sh(routerA, "nft delete table ip cut")
		direct(env)
	})
	env.step("new public address", func(env ingressEnv) {
		reconnect(env, lab.HomeNAT, routerB, 105)
		direct(env)
	})
	env.step("symmetric NAT", func(env ingressEnv) {
		reconnect(env, lab.SymmetricNAT, routerB, 106)
		relayed(env, "the peer is behind symmetric NAT", "this node is behind symmetric NAT")
		env.waitForPath(cloud, b, "direct "+routerB.Addr().String())
	})
	env.step("key rotation with a direct and a relayed peer", func(env ingressEnv) {
		download(env, addrC)
		old := env.wireGuardPeers(b)
		done := env.startPing(a, "a", addrC)
		env.heddle(a, "key", "rotate")
		done()
		env.waitFor(slowTimeout, "n3 has both new keys of n2", func(context.Context) error {
			now := env.wireGuardPeers(b)
			for key := range strings.FieldsSeq(old) {
				now = strings.ReplaceAll(now, key, "")
			}
			if n := len(strings.Fields(now)); n != 2 {
				return fmt.Errorf("%d new keys", n)
			}
			return nil
		})
		if log := a.DaemonLog(); strings.Contains(log, "that a peer was still using") {
			env.t.Error("a peer did not switch devices")
		}
		download(env, addrB)
		env.waitForEndpoints(a, cloud.Addr())
	})
	env.step("UDP is blocked", func(env ingressEnv) {
		env.must(env.SetNAT(lab.NoUDPNAT, routerB))
		env.waitForPath(cloud, b, "relayed - UDP is blocked between the peer")
		env.waitForPath(b, cloud, "relayed - UDP is blocked between this node")
		download(env, addrB)
		ingress(env)
	})
}
