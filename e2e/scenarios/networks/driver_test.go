//go:build linux

package networks

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/internal/testenv"
)

// An unknown driver name refers to a Docker plugin: a separate process that creates interfaces,
// which heddle moves into workloads and back.
func TestThirdPartyDriver(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartHosts(t, cluster.Config{Managers: 1})
	h := env.StandaloneHost(1)
	env.HeddleFails(h, 1, []string{"tester", "/run/docker/plugins"}, "network", "create", "lan", "-d", "tester")
	p := startPlugin(env, h, "tester")
	env.Heddle(h, "network", "create", "lan", "-d", "tester", "--subnet", "10.72.0.0/24", "-o", "colour=red")
	web, db := env.Attach(h, "web", "lan"), env.Attach(h, "db", "lan", "--ifname", "net0")
	if web.Interface != "tst0" || db.Interface != "net0" || web.State != "ready" {
		t.Errorf("got web %+v and db %+v; want web ready on tst0, and db on net0", web, db)
	}
	env.CheckReachable(h, "web", db)
	env.CheckReachable(h, "db", web)
	if err := env.Ping(h, "web", netip.MustParseAddr("10.72.0.1")); err != nil {
		t.Errorf("web does not reach its gateway: %v", err)
	}
	routes, err := h.Output(t.Context(), harness.InNetns("web", []string{"ip", "route"})...)
	if err != nil || !strings.Contains(routes, "default via 10.72.0.1 dev tst0") || !strings.Contains(routes, "198.51.100.0/24 dev tst0") {
		t.Errorf("the routes of web are %s, %v", routes, err)
	}
	env.HeddleFails(h, 1, []string{"omit --publish"}, "attach", "other", "--network", "lan", "-p", "80:80")

	before, pings := p.calls(), env.StartPing(h, "web", harness.EndpointAddrs(db)...)
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	time.Sleep(2500 * time.Millisecond) // long enough for two checks for missing interfaces
	pings()
	if after := p.calls(); !slices.Equal(after, before) {
		t.Errorf("the restart caused the plugin calls %v, want none", after[len(before):])
	}
	env.Sh(h, "ip -n web link del tst0")
	env.WaitFor(testenv.Timeout, "the deleted interface is recreated", func(context.Context) error { return env.Ping(h, "web", harness.EndpointAddrs(db)...) })

	env.Heddle(h, "network", "create", "odd", "-d", "tester", "--subnet", "10.73.0.0/24", "-o", "refuse=Join")
	before = p.calls()
	env.HeddleFails(h, 1, []string{"tester rejected NetworkDriver.Join: Join is refused, as was asked"}, "attach", "web", "--network", "odd")
	if got := p.calls()[len(before):]; !slices.Equal(got, []string{"CreateEndpoint", "Join", "DeleteEndpoint"}) {
		t.Errorf("a failed attach made the plugin calls %v", got)
	}
	env.HeddleFails(h, 1, []string{"rejected NetworkDriver.CreateNetwork"}, "network", "create", "none-such", "-d", "tester", "--subnet", "10.74.0.0/24", "-o", "refuse=CreateNetwork")
	if got := env.Heddle(h, "network", "ls", "--format", "{{.Name}}"); got != "lan\nodd" {
		t.Errorf("got networks %q, want lan and odd", got)
	}
	env.Heddle(h, "network", "rm", "odd")
	env.HeddleFails(h, 1, []string{"in use by db, web"}, "network", "rm", "lan")
	for _, name := range []string{"web", "db"} {
		env.Heddle(h, "detach", name)
	}
	env.Heddle(h, "network", "rm", "lan")
	if links, err := h.Output(t.Context(), "ip", "-br", "link"); err != nil || strings.Contains(links, "tn") || strings.Contains(links, "tf") || strings.Contains(links, "tb") {
		t.Errorf("the plugin's links were not removed: %s, %v", links, err)
	}
	if got := fmt.Sprint(p.calls()); !strings.HasSuffix(got, "Leave DeleteEndpoint Leave DeleteEndpoint DeleteNetwork]") {
		t.Errorf("got the plugin calls %s", got)
	}
	checkIPAMPlugin(env, h, "tester")
	checkIPAMPlugin(env, h, "bridge")
	checkIPAMPlugin(env, h, "macvlan", "-o", "parent=eth0")
}
