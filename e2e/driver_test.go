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

// A driver that heddle does not know is a Docker plugin's: a program of its own that makes interfaces,
// which heddle takes into workloads, and gives back.
func TestAnotherProgramsDriver(t *testing.T) {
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
	w.refused(h, 1, []string{"leave out --publish"}, "attach", "other", "--network", "lan", "-p", "80:80")

	before, pings := p.calls(), w.stream(h, "web", addrs(db)...)
	if err := errors.Join(h.KillDaemon(), h.StartDaemon()); err != nil {
		t.Fatal(err)
	}
	time.Sleep(2500 * time.Millisecond) // in which it looks twice for what is missing
	pings()
	if after := p.calls(); !slices.Equal(after, before) {
		t.Errorf("after a restart the driver is asked for %v", after[len(before):])
	}
	w.sh(h, "ip -n web link del tst0")
	w.soon(testenv.Timeout, "an interface that was deleted is back", func(context.Context) error { return w.ping(h, "web", addrs(db)...) })

	w.ok(h, "network", "create", "odd", "-d", "tester", "--subnet", "10.73.0.0/24", "-o", "refuse=Join")
	before = p.calls()
	w.refused(h, 1, []string{"tester refuses NetworkDriver.Join: Join is refused, as was asked"}, "attach", "web", "--network", "odd")
	if got := p.calls()[len(before):]; !slices.Equal(got, []string{"CreateEndpoint", "Join", "DeleteEndpoint"}) {
		t.Errorf("of an attach that failed the driver was asked for %v", got)
	}
	w.refused(h, 1, []string{"refuses NetworkDriver.CreateNetwork"}, "network", "create", "none-such", "-d", "tester", "--subnet", "10.74.0.0/24", "-o", "refuse=CreateNetwork")
	if got := w.ok(h, "network", "ls", "--format", "{{.Name}}"); got != "lan\nodd" {
		t.Errorf("there are the networks %q", got)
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
		t.Errorf("the driver was asked for %s", got)
	}
	w.lentAddresses(h, "tester")
	w.lentAddresses(h, "bridge")
	w.lentAddresses(h, "macvlan", "-o", "parent=eth0")
}
