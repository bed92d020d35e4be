package kernel

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// markedRoutes is a namespace in which each mark has a default route.
type markedRoutes struct {
	*host
	path string
}

// config returns the namespace with a rule tree, or with the flat rules of earlier versions.
func (markedRoutes) config(tree bool, marks ...uint16) *datapath.Config {
	namespace := datapath.Namespace{Name: "heddle-marks", Owner: "n1"}
	ns := namespace.NS()
	c := &datapath.Config{
		Namespaces: []datapath.Namespace{namespace},
		Links: []datapath.Link{
			{NS: ns, Name: "br0", Owner: "n1", Kind: datapath.Bridge, MAC: datapath.MAC{2, 0, 0, 0, 0, 1}, MTU: 1500},
		},
	}
	for _, all := range []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")} {
		rule := datapath.Rule{RuleKey: datapath.RuleKey{NS: ns, IPv6: all.Addr().Is6()}, Owner: "n1"}
		if tree {
			c.Rules = append(c.Rules, datapath.RuleTree(rule, marks)...)
		}
		for _, mark := range append([]uint16{0}, marks...) {
			c.Routes = append(c.Routes,
				datapath.Route{NS: ns, Link: "br0", Prefix: all, Mark: mark, Metric: 100, Owner: "n1"})
			if rule.Mark = mark; mark == 0 || !tree {
				c.Rules = append(c.Rules, rule)
			}
		}
	}
	return c
}

func (m markedRoutes) pending(t *testing.T, want *datapath.Config) []datapath.Op {
	t.Helper()
	have, err := m.Read(t.Context(), want)
	must(t, err)
	return datapath.Diff(have, want)
}

// change applies a Config, and checks the routes of some marks after every operation.
func (m markedRoutes) change(t *testing.T, want *datapath.Config, unaffected ...uint16) {
	t.Helper()
	for _, op := range m.pending(t, want) {
		must(t, m.Apply(t.Context(), op))
		if got := m.tablesOf(t, unaffected); !slices.Equal(got, slices.Repeat(unaffected, 2)) {
			t.Fatalf("after %s: marks %v use the routes of %v", op, unaffected, got)
		}
	}
	if left := m.pending(t, want); len(left) > 0 {
		t.Fatalf("operations are left: %v", left)
	}
}

// tablesOf returns whose routes the kernel uses for each mark, for IPv4 and then for IPv6.
func (m markedRoutes) tablesOf(t *testing.T, marks []uint16) (tables []uint16) {
	t.Helper()
	if len(marks) == 0 {
		return nil
	}
	var batch strings.Builder
	for _, to := range []string{"192.0.2.1", "2001:db8::1"} {
		for _, mark := range marks {
			fmt.Fprintf(&batch, "route get %s mark %d\n", to, mark)
		}
	}

	for line := range strings.Lines(run(t, m.path, "sh", "-c", `printf %s "$0" | ip -o -batch -`, batch.String())) {
		table := 100000
		if _, rest, found := strings.Cut(line, " table "); found {
			_, err := fmt.Sscan(rest, &table)
			must(t, err)
		}
		tables = append(tables, uint16(table-100000))
	}
	return tables
}

func TestRuleTree(t *testing.T) {
	h := newHost(t)
	m := markedRoutes{host: h, path: h.dir.Path("heddle-marks")}
	m.change(t, m.config(false, 0x13, 0x1200, 0xfffe))

	t.Log("upgrade")
	m.change(t, m.config(true, 0x13, 0x1200, 0xfffe), 0, 0x13, 0x1200, 0xfffe)

	t.Log("digit 0 is added after the other rules of its group, and removed")
	m.change(t, m.config(true, 2, 0x13, 0x1000, 0x1200, 0xfffe), 0, 0x13, 0x1200, 0xfffe)
	m.change(t, m.config(true, 0x13, 0x1200, 0x1201, 0xfffe), 0, 0x13, 0x1200, 0xfffe)

	t.Log("the rule that a goto points at is removed")
	want := m.config(true, 0x1201, 0xfffe)
	m.change(t, want, 0, 0x1201, 0xfffe)
	if got := m.tablesOf(t, []uint16{0x13, 0x1200}); !slices.Equal(got, make([]uint16, 4)) {
		t.Errorf("removed marks use the routes of %v, want the main table", got)
	}

	t.Log("repair")
	run(t, m.path, "sh", "-ec", "ip rule del pref 1000; ip rule del pref 2003; ip -6 rule del pref 4576")
	if ops := m.pending(t, want); len(ops) != 3 {
		t.Errorf("got %v, want the three deleted rules", ops)
	}
	m.change(t, want)
	if got := m.tablesOf(t, []uint16{0x1201}); !slices.Equal(got, []uint16{0x1201, 0x1201}) {
		t.Errorf("after the repair, mark 0x1201 uses the routes of %v", got)
	}

	t.Log("1,000 nodes")
	var many []uint16
	for i := range uint16(1000) {
		many = append(many, 3*i+1)
	}
	m.change(t, m.config(true, many...))
	if got := m.tablesOf(t, many); !slices.Equal(got, slices.Repeat(many, 2)) {
		t.Errorf("marks %v use the routes of %v", many, got)
	}
}
