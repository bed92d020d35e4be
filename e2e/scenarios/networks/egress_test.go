//go:build linux

package networks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

//heddle:tier core
func TestWorkloadEgress(t *testing.T) {
	harness.Parallel(t)
	env, a, server := harness.StartEgressCluster(t)
	env.Heddle(a, "network", "create", "net", "--ipv6")
	env.Heddle(a, "network", "create", "closed", "--ipv6", "--internal")
	env.Attach(a, "web", "net")
	env.Attach(a, "alone", "closed")
	for _, at := range []struct{ server, source string }{
		{server.Addr().String(), a.Addr().String()},
		{"[" + server.Addr6().String() + "]", a.Addr6().String()},
	} {
		output, err := env.Fetch(a, "web", at.server)
		if err != nil || !strings.Contains(output, "asked by "+at.source) {
			t.Errorf("response from %s: %q, %v; want the host's address %s as the source", at.server, output, err, at.source)
		}
		if output, err := env.Fetch(a, "alone", at.server); err == nil {
			t.Errorf("a workload on an internal network has egress: %q", output)
		}
	}
	if err := a.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if _, err := env.Fetch(a, "web", server.Addr().String()); err != nil {
		t.Errorf("without the daemon: %v", err)
	}
	before := env.Links(a)
	if err := a.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.Attach(a, "web2", "net")
	env.Heddle(a, "detach", "web2")
	if after := env.Links(a); after != before {
		t.Errorf("a restart changed\n%s\nto\n%s", before, after)
	}
	env.Heddle(a, "detach", "web")
	env.Heddle(a, "detach", "alone")
	env.Heddle(a, "network", "rm", "net")
	env.Heddle(a, "network", "rm", "closed")
	env.WaitFor(testenv.Timeout, "the networks leave nothing behind", func(ctx context.Context) error {
		left, err := a.Output(ctx, "sh", "-c", "ip -br link | grep hd- ; nft list tables; cat /proc/sys/net/ipv4/conf/eth0/forwarding /proc/sys/net/ipv6/conf/all/forwarding")
		if err == nil && left != "0\n0\n" {
			err = fmt.Errorf("found %q", left)
		}
		return err
	})
}

// Egress works for both heddle and Docker, whichever of them starts first.
func TestEgressAlongsideDocker(t *testing.T) {
	harness.Parallel(t)
	harness.NeedDocker(t)
	for _, first := range []string{"docker", "heddle"} {
		t.Run(first+" first", func(t *testing.T) {
			env, a, server := harness.StartEgressCluster(t)
			env.Heddle(a, "network", "create", "net", "--ipv6")
			if first == "docker" {
				startDefaultDockerd(env, a)
				env.Attach(a, "web", "net")
			} else {
				env.Attach(a, "web", "net")
				startDefaultDockerd(env, a)
			}
			env.WaitFor(testenv.Timeout, "egress", func(context.Context) error {
				_, err := env.Fetch(a, "web", server.Addr().String())
				return err
			})
			env.Sh(a, "ip netns add box && ip link add box0 type veth peer name eth0 netns box && ip link set box0 master docker0 up && ip -n box addr add 172.17.0.2/16 dev eth0 && ip -n box link set eth0 up && ip -n box route add default via 172.17.0.1")
			if output, err := env.Fetch(a, "box", server.Addr().String()); err != nil || !strings.Contains(output, a.Addr().String()) {
				t.Errorf("egress from Docker's bridge: got %q, %v", output, err)
			}
			if output, err := a.Output(t.Context(), "sh", "-c", "heddle attach second --network net 2>&1 >/dev/null; heddle status --format '{{.Problems}}'"); err != nil || strings.Contains(output, "drops") {
				t.Errorf("got an unexpected firewall warning: %q, %v", output, err)
			}
			env.Heddle(a, "detach", "second")
			env.Heddle(a, "detach", "web")
			env.Heddle(a, "network", "rm", "net")
			env.WaitFor(testenv.Timeout, "heddle's rules are removed from Docker's chain", func(ctx context.Context) error {
				out, err := a.Output(ctx, "iptables-nft", "-S")
				if err == nil && strings.Contains(out, "hd-") {
					err = errors.New(out)
				}
				return err
			})
		})
	}
}

// startDefaultDockerd starts dockerd on a host and waits until it is ready.
func startDefaultDockerd(env harness.Env, h *lab.Host) {
	env.T.Helper()
	env.MarkModified(h)
	p, err := h.Start(lab.Command{Args: []string{"sh", "-c", "mount -t tmpfs none /sys/fs/cgroup; exec dockerd --storage-driver vfs >/run/docker.log 2>&1"}})
	if err != nil {
		env.T.Fatal(err)
	}
	env.T.Cleanup(func() {
		_ = p.Signal(unix.SIGTERM)
		ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
		defer cancel()
		_ = p.Wait(ctx)
	})
	env.WaitFor(testenv.Timeout, "dockerd", func(ctx context.Context) error { return h.Run(ctx, "docker", "version") })
}

// If a third-party firewall blocks egress or overlay traffic, attach names the chain and suggests a
// command that fixes it.
func TestThirdPartyFirewalls(t *testing.T) {
	harness.Parallel(t)
	env, a, server := harness.StartEgressCluster(t)
	env.Heddle(a, "network", "create", "net")
	env.Attach(server, "peer", "net")
	for _, tc := range []struct {
		name, add, remove, chain string
		blocksOverlay            bool // blocks overlay traffic instead of egress
	}{
		{
			"nftables, forward", "nft 'add table inet other; add chain inet other wall { type filter hook forward priority 0; policy drop; }'",
			"nft delete table inet other", "inet other wall", false,
		},
		{"iptables, FORWARD", "iptables-nft -P FORWARD DROP", "iptables-nft -P FORWARD ACCEPT; iptables-nft -F FORWARD", "ip filter FORWARD", false},
		{
			"nftables, input", "nft 'add table inet other; add chain inet other in { type filter hook input priority 0; policy drop; } ; add rule inet other in tcp dport 5377 accept; add rule inet other in th dport 5378 accept; add rule inet other in ct state established,related accept'",
			"nft delete table inet other", "inet other in", true,
		},
		{
			"iptables, INPUT that ends in REJECT", "iptables-nft -A INPUT -p tcp --dport 5377:5378 -j ACCEPT; iptables-nft -A INPUT -p udp --dport 5378 -j ACCEPT; iptables-nft -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT; iptables-nft -A INPUT -j REJECT",
			"iptables-nft -F INPUT", "ip filter INPUT", true,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			env := env
			env.T = t
			env.Sh(a, tc.add)
			defer env.Sh(a, tc.remove)
			output, err := a.Output(t.Context(), "sh", "-c", "heddle attach web --network net 2>&1")
			if err != nil {
				t.Fatal(err)
			}
			defer env.Heddle(a, "detach", "web")
			works := func() error {
				if tc.blocksOverlay {
					return env.Ping(server, "peer", env.Endpoint(a, "web").IPv4.Addr())
				}
				_, err := env.Fetch(a, "web", server.Addr().String())
				return err
			}
			if works() == nil {
				t.Error("the test's firewall blocks nothing")
			}
			_, line, _ := strings.Cut(output, "warning: the chain `"+tc.chain+"` drops")
			_, command, _ := strings.Cut(line, "run `")
			command, _, ok := strings.Cut(command, "`")
			if !ok {
				t.Fatalf("attach printed %q, which suggests no command for %s", output, tc.chain)
			}
			env.Sh(a, strings.ReplaceAll(command, "iptables ", "iptables-nft "))
			if err := works(); err != nil {
				t.Errorf("after %s: %v", command, err)
			}
		})
	}
}
