//go:build linux

package diagnostics

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// awaitListed waits for an entry whose severity, code, text and remedy match, and returns its remedy.
func awaitListed(env harness.Env, h *lab.Host, pattern string) (remedy string) {
	env.T.Helper()
	env.WaitFor(90*time.Second, h.Name()+" lists "+pattern, func(ctx context.Context) error {
		var status struct {
			ProblemList []struct{ Severity, Code, Text, Remedy string }
		}
		if err := cluster.Daemon(h).Get(ctx, "/v1/status", &status); err != nil {
			return err
		}
		for _, p := range status.ProblemList {
			if regexp.MustCompile(pattern).MatchString(fmt.Sprintf("%s %s: %s; %s", p.Severity, p.Code, p.Text, p.Remedy)) {
				remedy = p.Remedy
				return nil
			}
		}
		return fmt.Errorf("it lists %+v", status.ProblemList)
	})
	return remedy
}

// A node that rejects another lists its rule, and both list the relay that saves their requests.
func TestBannedNodeIsListed(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartCluster(t, cluster.Config{Managers: 1, Workers: 2})
	a, b := env.Host(2), env.Host(3)
	net := env.CreateNetwork(env.Host(1), "--encrypted")
	env.Attach(a, "web", net)
	db := harness.EndpointAddrs(env.Attach(b, "db", net))[0]
	reachesDB := "ip netns exec web ping -c 1 -W 1 " + db.String()
	env.AwaitShell(a, reachesDB)

	loadNftRules(env, a, fmt.Sprintf("table inet f2b-table {\nset s { type ipv4_addr; elements = { %s }; }\n"+
		"chain f2b-chain { type filter hook input priority -1; ip saddr @s reject; }\n}\n", b.Addr()))
	remedy := awaitListed(env, a, "warning host-firewall: .*f2b-chain` drops incoming traffic from node n3 .*fail2ban")
	env.AwaitFinding(a, "firewall", "warning", "from node n3")
	env.AwaitShell(a, reachesDB)
	awaitListed(env, a, "warning path-impaired: node n3 is reached only through a relay")
	awaitListed(env, b, "warning path-impaired: node n2 is reached only through a relay")

	env.Sh(a, strings.Split(remedy, "`")[1])
	env.AwaitFinding(a, "firewall", "ok", "found no rule")
}
