//go:build linux

package e2e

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
	"github.com/heddle-net/heddle/internal/testenv"
)

// An unknown driver name refers to a Docker plugin: a separate process that creates interfaces,
// which heddle moves into workloads and back.
func TestThirdPartyDriver(t *testing.T) {
	t.Parallel()
	w := startHosts(t, cluster.Config{Managers: 1})
	h := w.alone(1)
	w.refused(h, 1, []string{"tester", "/run/docker/plugins"}, "network", "create", "lan", "-d", "tester")
	p := w.plugin(h, "tester")
	w.ok(h, "network", "create", "lan", "-d", "tester", "--subnet", "10.72.0.0/24", "-o", "colour=red")
	web, db := w.attach(h, "web", "lan"), w.attach(h, "db", "lan", "--ifname", "net0")
	if web.Interface != "tst0" || db.Interface != "net0" || web.State != "ready" {
		t.Errorf("web is %+v, db %+v", web, db)
	}
	w.reaches(h, "web", db)
	w.reaches(h, "db", web)
	if err := w.ping(h, "web", netip.MustParseAddr("10.72.0.1")); err != nil {
		t.Errorf("web does not reach its gateway: %v", err)
	}
	routes, err := h.Output(t.Context(), in("web", []string{"ip", "route"})...)
	if err != nil || !strings.Contains(routes, "default via 10.72.0.1 dev tst0") || !strings.Contains(routes, "198.51.100.0/24 dev tst0") {
		t.Errorf("the routes of web are %s, %v", routes, err)
	}
	w.refused(h, 1, []string{"omit --publish"}, "attach", "other", "--network", "lan", "-p", "80:80")

	before, pings := p.calls(), w.stream(h, "web", addrs(db)...)
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	time.Sleep(2500 * time.Millisecond) // long enough for two checks for missing interfaces
	pings()
	if after := p.calls(); !slices.Equal(after, before) {
		t.Errorf("the restart caused the plugin calls %v, want none", after[len(before):])
	}
	w.sh(h, "ip -n web link del tst0")
	w.soon(testenv.Timeout, "the deleted interface is recreated", func(context.Context) error { return w.ping(h, "web", addrs(db)...) })

	w.ok(h, "network", "create", "odd", "-d", "tester", "--subnet", "10.73.0.0/24", "-o", "refuse=Join")
	before = p.calls()
	w.refused(h, 1, []string{"tester rejected NetworkDriver.Join: Join is refused, as was asked"}, "attach", "web", "--network", "odd")
	if got := p.calls()[len(before):]; !slices.Equal(got, []string{"CreateEndpoint", "Join", "DeleteEndpoint"}) {
		t.Errorf("a failed attach made the plugin calls %v", got)
	}
	w.refused(h, 1, []string{"rejected NetworkDriver.CreateNetwork"}, "network", "create", "none-such", "-d", "tester", "--subnet", "10.74.0.0/24", "-o", "refuse=CreateNetwork")
	if got := w.ok(h, "network", "ls", "--format", "{{.Name}}"); got != "lan\nodd" {
		t.Errorf("got networks %q, want lan and odd", got)
	}
	w.ok(h, "network", "rm", "odd")
	w.refused(h, 1, []string{"in use by db, web"}, "network", "rm", "lan")
	for _, name := range []string{"web", "db"} {
		w.ok(h, "detach", name)
	}
	w.ok(h, "network", "rm", "lan")
	if links, err := h.Output(t.Context(), "ip", "-br", "link"); err != nil || strings.Contains(links, "tn") || strings.Contains(links, "tf") || strings.Contains(links, "tb") {
		t.Errorf("links are left: %s, %v", links, err)
	}
	if got := fmt.Sprint(p.calls()); !strings.HasSuffix(got, "Leave DeleteEndpoint Leave DeleteEndpoint DeleteNetwork]") {
		t.Errorf("got the plugin calls %s", got)
	}
	w.lentAddresses(h, "tester")
	w.lentAddresses(h, "bridge")
	w.lentAddresses(h, "macvlan", "-o", "parent=eth0")
}
