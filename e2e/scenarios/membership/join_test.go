//go:build linux

package membership

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// startWithSpare starts a single-manager cluster and a host that has not joined it.
func startWithSpare(t *testing.T, cfg lab.Config) (env harness.Env, m, late *lab.Host, token string) {
	t.Helper()
	env = harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 1, Lab: cfg})
	m, late = env.Host(1), env.Host(2)
	return env, m, late, env.Heddle(m, "token", "create", "worker", "-q")
}

// A manager that the others cannot reach is not admitted. The error lists each blocked port with its
// direction and the command that opens it. Once the ports are open, the same join succeeds.
func TestJoinReportsBlockedPorts(t *testing.T) {
	harness.Parallel(t) // mostly idle
	env, m, late, _ := startWithSpare(t, lab.Config{})
	join := []string{"join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "manager", "-q")} // single use
	for _, tc := range []struct {
		name, rule string
		ports      []string
	}{
		{"gossip over TCP", "tcp dport 5378 drop", []string{"5378/tcp"}},
		{"gossip over UDP", "udp dport 5378 drop", []string{"5378/udp"}},
		{"data path", "udp dport 4789 reject", []string{"4789/udp"}},
		{"all", "ip daddr " + late.Addr().String() + " ct state new drop", []string{"5378/tcp", "5378/udp", "4789/udp"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			env := env
			env.T = t
			env.Sh(late, "nft 'add table inet wall; add chain inet wall in { type filter hook input priority 0; }; add rule inet wall in "+tc.rule+"'")
			defer env.Sh(late, "nft delete table inet wall")
			output, err := late.Output(t.Context(), "sh", "-c", "heddle "+strings.Join(join, " ")+" 2>&1; true")
			if err != nil || !strings.Contains(output, "failed to join") || !strings.Contains(output, "a manager must be reachable") {
				t.Fatalf("got %q, %v", output, err)
			}
			for _, p := range []string{"5378/tcp", "5378/udp", "4789/udp"} {
				port := strings.Split(p, "/")
				line := "n1 → this node, " + late.Addr().String() + " " + p
				if got := strings.Contains(output, line); got != strings.Contains(strings.Join(tc.ports, " "), p) {
					t.Errorf("port %s reported as blocked = %v in %q", p, got, output)
				} else if fix := "saddr " + m.Addr().String() + " " + port[1] + " dport " + port[0] + " accept"; got && !strings.Contains(output, fix) {
					t.Errorf("no command to open %s in %q", p, output)
				}
			}
			if named := strings.Contains(output, "a rule in the chain `inet wall in` drops"); named == (tc.name == "all") {
				t.Errorf("firewall rule identified = %v in %q", named, output)
			}
			if out := env.Heddle(m, "node", "ls", "-q"); strings.Contains(out, "\n") {
				t.Errorf("the failed join left a node behind: %q", out)
			}
			if out := env.Heddle(late, "status"); !strings.Contains(out, "not in a cluster") {
				t.Errorf("the host is partly joined: %s", out)
			}
		})
	}
	start := time.Now()
	env.Heddle(late, join...) // the failed joins did not use up the token
	t.Logf("joined in %s", time.Since(start).Round(time.Millisecond))
}

// When several nodes join concurrently, each is in gossip contact with a manager by the time its
// join returns, and not only with the other new nodes.
func TestConcurrentJoins(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Spare: 6})
	token := env.Heddle(env.Host(1), "token", "create", "worker", "-q")
	var all sync.WaitGroup
	for _, h := range env.Spare() {
		all.Go(func() {
			if err := env.Join(t.Context(), h, token); err != nil {
				t.Error(err)
				return
			}
			out, err := env.Do(t.Context(), h, "status", "--format", "{{range .Peers}}{{.Name}} {{.State}},{{end}}")
			if err != nil || !strings.Contains(out, "n1 alive") {
				t.Errorf("%s has joined, but its peers are %q, %v", h.Name(), out, err)
			}
		})
	}
	all.Wait()
}

// A manager can probe a joining node's data-path port even while its host processes are blocked
// from spoofing VXLAN traffic. Half of the probes would look like heddle's own VXLAN frames.
func TestJoinManagerWithWorkloads(t *testing.T) {
	harness.Parallel(t)
	env, m, late, token := startWithSpare(t, lab.Config{})
	env.Attach(m, "web", env.CreateNetwork(m))
	for range 4 {
		env.Heddle(late, "join", m.Addr().String(), "--token", token)
		env.Heddle(late, "leave")
	}
}

// If a chain's policy blocks its ports, a worker joins as a NATed node. The warning names the chain
// and the rules that open the ports, after which it can join as a reachable node.
func TestJoinReportsFirewallChain(t *testing.T) {
	harness.Parallel(t)
	env, m, late, token := startWithSpare(t, lab.Config{})
	env.Sh(late, "iptables-nft -P INPUT DROP; iptables-nft -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT; iptables-nft -A INPUT -i lo -j ACCEPT")
	line := "heddle join " + m.Addr().String() + " --token " + token + " 2>&1; true"
	output, err := late.Output(t.Context(), "sh", "-c", line)
	if err != nil {
		t.Fatal(err)
	}
	address := func() string { return env.Heddle(m, "node", "inspect", late.Name(), "--format", "{{.Addr}}") }
	if got := address(); got != "NAT" || !strings.Contains(output, "run `heddle leave` and join again") {
		t.Fatalf("address = %q, want NAT and a warning with the remedy: %q", got, output)
	}
	env.Heddle(late, "leave")
	_, err = env.Do(t.Context(), late, "join", m.Addr().String(), "--token", token, "--advertise-addr", "eth0")
	if err == nil || !strings.Contains(err.Error(), "omit --advertise-addr") {
		t.Fatalf("joining with an unreachable advertise address: got %v, want a refusal", err)
	}
	for _, port := range []string{"tcp --dport 5378", "udp --dport 5378", "udp --dport 4789"} {
		command := "iptables -I INPUT -s " + m.Addr().String() + " -p " + port + " -j ACCEPT"
		if !strings.Contains(output, "`ip filter INPUT`") || !strings.Contains(output, command) {
			t.Errorf("the output lacks the chain or the command %q: %q", command, output)
		}
		env.Sh(late, strings.ReplaceAll(command, "iptables ", "iptables-nft "))
	}
	if output, err := late.Output(t.Context(), "sh", "-c", line); err != nil || !strings.Contains(output, "joined the cluster as a worker") {
		t.Errorf("join failed after the ports were opened: %q, %v", output, err)
	}
	if got, want := address(), late.Addr().String()+":5377"; got != want {
		t.Errorf("address = %q, want %q", got, want)
	}
}

// A manager behind NAT is rejected with an error that says so. With 1:1 NAT and its external address
// advertised, the join and the data path work.
func TestJoinThroughNAT(t *testing.T) {
	harness.Parallel(t)
	env, m, late, token := startWithSpare(t, lab.Config{})
	const outside = "192.168.77.200"
	env.Sh(late, "ip addr flush dev eth0 scope global; ip addr add 10.5.5.2/24 dev eth0; ip route add 192.168.77.0/24 dev eth0 src 10.5.5.2; ip addr add "+outside+"/32 dev lo; "+ // answer ARP for the NAT address, since this host's kernel does the translation
		"nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }; add rule ip nat out oifname eth0 ip saddr 10.5.5.2 snat to "+outside+"'")
	join := []string{"join", m.Addr().String(), "--token", token}
	env.HeddleFails(late, 1, []string{"10.5.5.2", outside, "cannot join through NAT", "--advertise-addr", "a manager must be reachable"},
		"join", m.Addr().String(), "--token", env.Heddle(m, "token", "create", "manager", "-q"))
	env.Sh(late, "nft delete table ip nat; nft 'add table ip one; add chain ip one in { type filter hook prerouting priority -400; }; add rule ip one in ip daddr "+outside+" ip daddr set 10.5.5.2; add chain ip one out { type filter hook postrouting priority 400; }; add rule ip one out oifname eth0 ip saddr 10.5.5.2 ip saddr set "+outside+"'")
	env.Heddle(late, append(join, "--advertise-addr", outside)...)
	env.Heddle(m, "network", "create", "net", "--ipv6")
	a := env.Attach(m, "a", "net")
	b := env.Attach(late, "b", "net")
	env.CheckReachable(m, "a", b)
	env.CheckReachable(late, "b", a)
}
