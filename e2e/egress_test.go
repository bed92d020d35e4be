//go:build linux

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/internal/testenv"
)

// serve runs a web server in a host's own namespace.
func (env testEnv) serve(h *lab.Host) {
	env.t.Helper()
	env.startServer(h, probe.Args("serve", "-text", "from outside"))
}

// serveIn runs a web server in a workload.
func (env testEnv) serveIn(h *lab.Host, workload string) {
	env.t.Helper()
	env.startServer(h, inNetns(workload, probe.Args("serve", "-text", "from "+workload)))
}

func (env testEnv) startServer(h *lab.Host, args []string) {
	env.t.Helper()
	r, out, err := os.Pipe()
	if err != nil {
		env.t.Fatal(err)
	}
	defer r.Close()
	p, err := h.Start(lab.Command{Args: args, Stdout: out})
	out.Close()
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() { p.Kill() })
	if _, err := r.Read(make([]byte, 80)); err != nil {
		env.t.Fatal("the server did not start:", err)
	}
}

// fetch sends an HTTP request from a workload to host and returns the response.
func (env testEnv) fetch(h *lab.Host, workload, host string) (string, error) {
	env.t.Helper()
	return h.Output(env.t.Context(), inNetns(workload, probe.Args("fetch", "-timeout", "1s", "http://"+host+"/"))...)
}

// sh runs a shell command on a host, and marks the host as modified.
func (env testEnv) sh(h *lab.Host, line string) {
	env.t.Helper()
	env.markModified(h)
	if err := h.Run(env.t.Context(), "sh", "-c", line); err != nil {
		env.t.Fatal(err)
	}
}

// startEgressCluster returns a two-node cluster on a dual-stack underlay. The first host runs a web
// server.
func startEgressCluster(t *testing.T) (env testEnv, a, server *lab.Host) {
	t.Helper()
	env = startHosts(t, cluster.Config{Managers: 1, Workers: 1, Lab: lab.Config{IPv6: true}})
	server, a = env.Host(1), env.Host(2)
	env.heddle(server, "init", "--advertise-addr", server.Addr().String())
	env.heddle(a, "join", server.Addr().String(), "--token", env.heddle(server, "token", "create", "worker", "-q"))
	env.serve(server)
	return env, a, server
}

func TestWorkloadEgress(t *testing.T) {
	t.Parallel()
	env, a, server := startEgressCluster(t)
	env.heddle(a, "network", "create", "net", "--ipv6")
	env.heddle(a, "network", "create", "closed", "--ipv6", "--internal")
	env.attach(a, "web", "net")
	env.attach(a, "alone", "closed")
	for _, at := range []struct{ server, source string }{
		{server.Addr().String(), a.Addr().String()},
		{"[" + server.Addr6().String() + "]", a.Addr6().String()},
	} {
		output, err := env.fetch(a, "web", at.server)
		if err != nil || !strings.Contains(output, "asked by "+at.source) {
			t.Errorf("response from %s: %q, %v; want the host's address %s as the source", at.server, output, err, at.source)
		}
		if output, err := env.fetch(a, "alone", at.server); err == nil {
			t.Errorf("a workload on an internal network has egress: %q", output)
		}
	}
	if err := a.KillDaemon(); err != nil {
		t.Fatal(err)
	}
	if _, err := env.fetch(a, "web", server.Addr().String()); err != nil {
		t.Errorf("without the daemon: %v", err)
	}
	before := env.links(a)
	if err := a.StartDaemon(); err != nil {
		t.Fatal(err)
	}
	env.attach(a, "web2", "net")
	env.heddle(a, "detach", "web2")
	if after := env.links(a); after != before {
		t.Errorf("a restart changed\n%s\nto\n%s", before, after)
	}
	env.heddle(a, "detach", "web")
	env.heddle(a, "detach", "alone")
	env.heddle(a, "network", "rm", "net")
	env.heddle(a, "network", "rm", "closed")
	env.waitFor(testenv.Timeout, "the networks leave nothing behind", func(ctx context.Context) error {
		left, err := a.Output(ctx, "sh", "-c", "ip -br link | grep hd- ; nft list tables; cat /proc/sys/net/ipv4/conf/eth0/forwarding /proc/sys/net/ipv6/conf/all/forwarding")
		if err == nil && left != "0\n0\n" {
			err = fmt.Errorf("found %q", left)
		}
		return err
	})
}

// Egress works for both heddle and Docker, whichever of them starts first.
func TestEgressAlongsideDocker(t *testing.T) {
	t.Parallel()
	needDocker(t)
	for _, first := range []string{"docker", "heddle"} {
		t.Run(first+" first", func(t *testing.T) {
			env, a, server := startEgressCluster(t)
			env.heddle(a, "network", "create", "net", "--ipv6")
			if first == "docker" {
				env.startDefaultDockerd(a)
				env.attach(a, "web", "net")
			} else {
				env.attach(a, "web", "net")
				env.startDefaultDockerd(a)
			}
			env.waitFor(testenv.Timeout, "egress", func(context.Context) error {
				_, err := env.fetch(a, "web", server.Addr().String())
				return err
			})
			env.sh(a, "ip netns add box && ip link add box0 type veth peer name eth0 netns box && ip link set box0 master docker0 up && ip -n box addr add 172.17.0.2/16 dev eth0 && ip -n box link set eth0 up && ip -n box route add default via 172.17.0.1")
			if output, err := env.fetch(a, "box", server.Addr().String()); err != nil || !strings.Contains(output, a.Addr().String()) {
				t.Errorf("egress from Docker's bridge: got %q, %v", output, err)
			}
			if output, err := a.Output(t.Context(), "sh", "-c", "heddle attach second --network net 2>&1 >/dev/null; heddle status --format '{{.Problems}}'"); err != nil || strings.Contains(output, "drops") {
				t.Errorf("got an unexpected firewall warning: %q, %v", output, err)
			}
			env.heddle(a, "detach", "second")
			env.heddle(a, "detach", "web")
			env.heddle(a, "network", "rm", "net")
			env.waitFor(testenv.Timeout, "heddle's rules are removed from Docker's chain", func(ctx context.Context) error {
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
func (env testEnv) startDefaultDockerd(h *lab.Host) {
	env.t.Helper()
	env.markModified(h)
	p, err := h.Start(lab.Command{Args: []string{"sh", "-c", "mount -t tmpfs none /sys/fs/cgroup; exec dockerd --storage-driver vfs >/run/docker.log 2>&1"}})
	if err != nil {
		env.t.Fatal(err)
	}
	env.t.Cleanup(func() {
		_ = p.Signal(unix.SIGTERM)
		ctx, cancel := context.WithTimeout(context.Background(), 15*time.Second)
		defer cancel()
		_ = p.Wait(ctx)
	})
	env.waitFor(testenv.Timeout, "dockerd", func(ctx context.Context) error { return h.Run(ctx, "docker", "version") })
}

// If a third-party firewall blocks egress or overlay traffic, attach names the chain and suggests a
// command that fixes it.
func TestThirdPartyFirewalls(t *testing.T) {
	t.Parallel()
	env, a, server := startEgressCluster(t)
	env.heddle(a, "network", "create", "net")
	env.attach(server, "peer", "net")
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
			env.t = t
			env.sh(a, tc.add)
			defer env.sh(a, tc.remove)
			output, err := a.Output(t.Context(), "sh", "-c", "heddle attach web --network net 2>&1")
			if err != nil {
				t.Fatal(err)
			}
			defer env.heddle(a, "detach", "web")
			works := func() error {
				if tc.blocksOverlay {
					return env.ping(server, "peer", env.endpoint(a, "web").IPv4.Addr())
				}
				_, err := env.fetch(a, "web", server.Addr().String())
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
			env.sh(a, strings.ReplaceAll(command, "iptables ", "iptables-nft "))
			if err := works(); err != nil {
				t.Errorf("after %s: %v", command, err)
			}
		})
	}
}
