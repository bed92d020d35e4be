//go:build linux

package underlay

import (
	"context"
	"fmt"
	"regexp"
	"testing"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// firewalledNode is a host with the workload web, and two peers with one workload each.
type firewalledNode struct {
	harness.Env
	host, denied, allowed *lab.Host
	web                   cluster.Endpoint
	namespace             string // of the network
}

func startFirewalledNode(t *testing.T) firewalledNode {
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	n := firewalledNode{Env: env, allowed: env.Host(1), host: env.Host(2), denied: env.Host(3)}
	env.Heddle(n.allowed, "network", "create", "net")
	for name, h := range map[string]*lab.Host{"allowed": n.allowed, "web": n.host, "denied": n.denied} {
		env.Heddle(h, "attach", name, "--network", "net")
	}
	var rows []cluster.Network
	env.HeddleJSON(n.host, &rows, "network", "inspect", "net")
	n.web, n.namespace = env.Endpoint(n.host, "web"), rows[0].Namespace
	return n
}

// awaitPath waits until `heddle status` shows a fast path that matches a regular expression.
func (n firewalledNode) awaitPath(pattern string) {
	n.T.Helper()
	n.WaitFor(testenv.Timeout, "status", func(ctx context.Context) error {
		out, err := n.Do(ctx, n.host, "status")
		if !regexp.MustCompile("(?m)^fast path +" + pattern + "$").MatchString(out) {
			return fmt.Errorf("the fast path does not match %q (%v):\n%s", pattern, err, out)
		}
		return nil
	})
}

// awaitBypass waits until pings to a peer's workload are answered, and either bypass the VXLAN
// device in both directions or pass it.
func (n firewalledNode) awaitBypass(peer *lab.Host, workload string, want bool) {
	n.T.Helper()
	count := fmt.Sprintf("$(ip netns exec %s sh -c 'cd /sys/class/net/vxlan0/statistics; echo $(cat tx_packets) + $(cat rx_packets)')", n.namespace)
	n.AwaitShell(n.host, fmt.Sprintf("was=$((%s)); ip netns exec web ping -q -c 10 -i 0.01 -w 2 %s; test $((%[1]s - was)) %[3]s",
		count, n.Endpoint(peer, workload).IPv4.Addr(), map[bool]string{true: "-lt 10", false: "-ge 20"}[want]))
}

// checkFollowsRules checks a firewall that is running and allows heddle's ports. Each pair of
// commands adds and removes a rule.
func (n firewalledNode) checkFollowsRules(deny, log [2]string) {
	n.T.Helper()
	n.awaitPath("host-stack bypass")
	n.awaitBypass(n.denied, "denied", true)

	n.Sh(n.host, deny[0])
	except := "host-stack bypass: except " + n.denied.Addr().String() + ": firewall chain .* may drop 4789/udp"
	n.awaitPath(except)
	if n.Ping(n.denied, "denied", n.web.IPv4.Addr()) == nil {
		n.T.Error("the denied peer's packets bypass the firewall")
	}
	n.awaitBypass(n.allowed, "allowed", true)
	n.Sh(n.host, deny[1])
	n.awaitPath("host-stack bypass")
	n.awaitBypass(n.denied, "denied", true)

	n.Sh(n.host, log[0])
	n.awaitPath("bridge bypass: firewall chain .* may (log|limit) 4789/udp")
	n.awaitBypass(n.allowed, "allowed", false)
	n.Sh(n.host, log[1])
	n.awaitPath("host-stack bypass")
}

func TestFastPathBehindUFW(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "ufw")
	n := startFirewalledNode(t)
	n.InstallProfile(n.host, "ufw/heddle", "/etc/ufw/applications.d/heddle")
	n.Sh(n.host, "ufw limit 22/tcp && ufw allow heddle && ufw --force enable")
	deny := fmt.Sprintf("deny from %s to any port 4789 proto udp", n.denied.Addr())
	const log = "allow log-all from 0.0.0.0/0 to any port 4789 proto udp" // `log` applies only to tracked connections
	n.checkFollowsRules([2]string{"ufw prepend " + deny, "ufw delete " + deny}, [2]string{"ufw prepend " + log, "ufw delete " + log})

	n.Sh(n.host, "ufw prepend deny from 0.0.0.0/0 to any port 4789 proto udp")
	n.awaitPath("bridge bypass: firewall chain `ip filter ufw-user-input` may drop 4789/udp")
	n.Sh(n.host, "ufw disable")
	n.awaitPath("host-stack bypass")
	n.awaitBypass(n.denied, "denied", true)
}

func TestFastPathBehindFirewalld(t *testing.T) {
	harness.Parallel(t)
	testenv.NeedTools(t, "firewalld", "dbus-daemon")
	n := startFirewalledNode(t)
	n.InstallProfile(n.host, "firewalld/heddle.xml", "/etc/firewalld/services/heddle.xml")
	startFirewalld(n.Env, n.host, "--add-service=heddle")
	rule := func(text string) [2]string {
		return [2]string{"firewall-cmd --add-rich-rule='" + text + "'", "firewall-cmd --remove-rich-rule='" + text + "'"}
	}
	n.checkFollowsRules(rule(fmt.Sprintf("rule family=ipv4 source address=%s port port=4789 protocol=udp drop", n.denied.Addr())),
		rule("rule port port=4789 protocol=udp log accept"))
}
