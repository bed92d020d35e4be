package nft

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// testNamespace is a network namespace in which a test writes tables.
type testNamespace struct {
	*Conn
	t  *testing.T
	ns *os.File
}

func newTestNamespace(t *testing.T) testNamespace {
	tables, ns := newTables(t)
	testenv.NeedTools(t, "nft")
	c, err := tables.Open(ns)
	mustDo(t, err)
	t.Cleanup(c.Close)
	return testNamespace{c, t, ns}
}

func (n testNamespace) set(want datapath.Table) {
	n.t.Helper()
	_, err := n.SetTable(want)
	mustDo(n.t, err)
	if !n.has(want) {
		n.t.Fatalf("the %s is not as it was written:\n%s", want.Kind().Name, n.nft("list ruleset"))
	}
}

// has reports whether the kernel's tables are observed as want.
func (n testNamespace) has(want datapath.Table) bool {
	n.t.Helper()
	observed, err := n.ReadTables(want.At().NS, []datapath.Table{want})
	mustDo(n.t, err)
	got, exists := observed[want.Kind()]
	return reflect.DeepEqual(got, want) || !exists && datapath.IsEmpty(want)
}

// restart forgets what the connection knows.
func (n testNamespace) restart() {
	clear(n.written)
	clear(n.installed)
	clear(n.altered)
}

func (n testNamespace) nft(args ...string) string {
	n.t.Helper()
	var out []byte
	if err := netns.Do(n.ns, func() (err error) {
		out, err = exec.Command("nft", args...).CombinedOutput()
		return err
	}); err != nil {
		n.t.Fatalf("nft %v: %v\n%s", args, err, out)
	}
	return string(out)
}

var (
	elementList = regexp.MustCompile(`(?s)\{ [^{}]* \}`)
	tableLine   = regexp.MustCompile(`(?m)^table .*$`)
)

// ruleset returns the objects that nft lists, in an order that does not depend on when they were
// created, and the first line of the table for services, which includes its handle.
func (n testNamespace) ruleset() (objects []string, handle string) {
	all := n.nft("-a", "list", "ruleset")
	for _, line := range tableLine.FindAllString(all, -1) {
		if strings.Contains(line, servicesTable.name) {
			handle = line
		}
	}
	all = regexp.MustCompile(` # handle \d+`).ReplaceAllString(all, "")
	all = elementList.ReplaceAllStringFunc(all, func(list string) string {
		elements := regexp.MustCompile(`,\s+`).Split(strings.Trim(list, "{ }"), -1)
		slices.Sort(elements)
		return fmt.Sprint(elements)
	})
	for table := range strings.SplitSeq(all, "\n}\n") {
		name, body, _ := strings.Cut(table, "\n")
		for object := range strings.SplitSeq(body, "\n\n") {
			objects = append(objects, name+"\n"+object)
		}
	}
	slices.Sort(objects)
	return objects, handle
}

func testAddr(v4 bool, group, n int) netip.Addr {
	if v4 {
		return netip.AddrFrom4([4]byte{10, byte(group), byte(n >> 8), byte(n)})
	}
	return netip.AddrFrom16([16]byte{0xfd, byte(group), 14: byte(n >> 8), 15: byte(n)})
}

// randomPort returns a port forward like those on the host, or like those in a network's namespace.
func randomPort(r *rand.Rand, port uint16, onHost bool) datapath.PortForward {
	v4, rarely := r.IntN(3) > 0, func() bool { return r.IntN(5) == 0 }
	p := datapath.PortForward{
		Proto: []string{"tcp", "udp"}[r.IntN(2)], At: testAddr(v4, 1, 1), Port: port,
	}
	if rarely() {
		p.Count = 3
	}
	backends := 1
	if onHost {
		if !rarely() {
			p.At = netip.Addr{}
		}
		if rarely() {
			p.Allow = datapath.AllowFrom{
				Service: fmt.Sprint("s", port),
				From:    []netip.Prefix{netip.PrefixFrom(testAddr(v4, 3, 4*r.IntN(9)), 30).Masked()},
			}
		}
	} else {
		backends, p.ForceSNAT, p.ByClient = 1+r.IntN(4), rarely(), r.IntN(30) == 0
	}
	for _, n := range r.Perm(6)[:backends] {
		p.To = append(p.To, datapath.Backend{
			At: netip.AddrPortFrom(testAddr(v4, 2, n), 80), Draining: rarely(), Weight: r.IntN(3),
		})
	}
	return p
}

// mutate returns e with a few random changes.
func mutate(r *rand.Rand, e datapath.PublishedPorts) datapath.PublishedPorts {
	onHost := e.NS == datapath.NS{}
	for range 1 + r.IntN(3) {
		port := uint16(8000 + 10*r.IntN(6))
		e.Services.Ports = slices.DeleteFunc(slices.Clone(e.Services.Ports),
			func(p datapath.PortForward) bool { return p.Port == port })
		if r.IntN(4) > 0 {
			e.Services.Ports = append(e.Services.Ports, randomPort(r, port, onHost))
		}
	}
	switch {
	case r.IntN(2) == 0:
	case onHost:
		e.Services.Reserved = []datapath.Port{{Proto: "tcp", Port: uint16(8000 + r.IntN(2))}}[:r.IntN(2)]
	default:
		e.Services.Sources, e.Ingress.Nodes = nil, nil
		for _, n := range r.Perm(5)[:r.IntN(4)] {
			v4 := n%2 == 0
			e.Services.Sources = append(e.Services.Sources,
				datapath.SNAT{Backend: testAddr(v4, 2, n), Source: testAddr(v4, 4, r.IntN(2))})
			e.Ingress.Nodes = append(e.Ingress.Nodes, datapath.IngressNode{
				MAC: datapath.MAC{0xfe, 5: byte(n)}, Mark: uint16(1 + n + 5*r.IntN(2)),
				Transit: []netip.Addr{testAddr(v4, 5, n)},
			})
		}
	}
	return e
}

func networkPorts() datapath.PublishedPorts {
	return datapath.PublishedPorts{
		NS: datapath.NS{Path: "network"}, From: "uplink", Bridge: "br0",
		Ingress: datapath.IngressNodes{Device: "vxlan0", Self: []netip.Addr{testAddr(true, 5, 99)}},
	}
}

// After every update in a random sequence, the kernel has the same rules and elements as after a
// full rewrite.
//
//heddle:tier bulk
func TestUpdatesMatchRewrite(t *testing.T) {
	for name, e := range map[string]datapath.PublishedPorts{"host": {}, "network": networkPorts()} {
		t.Run(name, func(t *testing.T) {
			updated, rewritten := newTestNamespace(t), newTestNamespace(t)
			r, handle := rand.New(rand.NewPCG(1, 2)), ""
			for step := range 50 {
				e = mutate(r, e)
				updated.set(e)
				rewritten.nft("flush ruleset")
				rewritten.restart()
				rewritten.set(e)
				got, now := updated.ruleset()
				if want, _ := rewritten.ruleset(); !slices.Equal(got, want) {
					t.Fatalf("step %d: the updates left\n%s\nwant\n%s", step, got, want)
				}
				if handle != "" && now != "" && now != handle {
					t.Fatalf("step %d: the table was replaced instead of updated", step)
				}
				handle = now
			}
		})
	}
}

// balancedPorts returns n service ports with ten backends each.
func balancedPorts(n int) datapath.PublishedPorts {
	e := networkPorts()
	for i := range n {
		p := datapath.PortForward{Proto: "tcp", At: testAddr(true, 1, 1), Port: uint16(8000 + i)}
		for b := range 10 {
			p.To = append(p.To, datapath.Backend{At: netip.AddrPortFrom(testAddr(true, 2, b), 80)})
		}
		e.Services.Ports = append(e.Services.Ports, p)
	}
	return e
}

func TestUpdateSizeIsIndependentOfTableSize(t *testing.T) {
	size := func(ports int) (bytes int) {
		build := func(e datapath.PublishedPorts, was *table) *table {
			built := newTable(servicesTable)
			portForwardRules(built, e, e.Services, 0, was)
			mustDo(t, built.encode())
			return built
		}
		was := build(balancedPorts(ports), nil)
		all := build(balancedPorts(ports+1), was).update(was)
		for _, m := range all {
			bytes += len(m.AppendTo(nil, 0, 0))
		}
		return bytes
	}
	if few, many := size(1), size(500); many > few {
		t.Errorf("one more port takes %d bytes after 500 ports, and %d after one", many, few)
	}
}

// A change by another process is detected and repaired, even if an update comes before the next
// read.
func TestAlteredElementsAreRepaired(t *testing.T) {
	table, front := servicesTable.String(), "10.1.0.1 . tcp . "
	n := newTestNamespace(t)
	n.set(balancedPorts(2))
	want, _ := n.ruleset()
	for _, command := range []string{
		"flush map " + table + " backends4",
		"delete element " + table + " ports4 { " + front + "8000 }",
		"add element " + table + " ports4 { " + front + "9000 : goto random4-10 }",
		"delete element " + table + " backends4 { " + front + "8000 . 3 }; " +
			"add element " + table + " backends4 { " + front + "8000 . 3 : 10.9.9.9 . 80 }",
		"flush chain " + table + " random4-10",
		"insert rule " + table + " ports accept",
	} {
		for _, updateFirst := range []bool{false, true} {
			n.nft(command)
			last := balancedPorts(2)
			if updateFirst {
				last = balancedPorts(3)
				_, err := n.SetTable(last)
				mustDo(t, err)
			}
			if n.has(last) {
				t.Errorf("`nft %s` goes unnoticed", command)
			}
			n.set(balancedPorts(2))
			if got, _ := n.ruleset(); !slices.Equal(got, want) {
				t.Fatalf("after `nft %s`, the repair left\n%s\nwant\n%s", command, got, want)
			}
		}
	}
	n.nft("delete table " + table)
	n.set(balancedPorts(3)) // the update fails, so the table is replaced
}

// A firewall's reload can delete a table after it has been read. The kernel then answers as if it lacked a module.
func TestTableVanishesBeforeItsWrite(t *testing.T) {
	n, id := newTestNamespace(t), inet("t")
	write := func(want *table, afterRead string) error {
		n.nft("add table inet t { chain old { accept; }; }")
		prev, err := n.readTable(id)
		mustDo(t, err)
		n.nft(afterRead)
		mustDo(t, want.encode())
		return n.write(want, prev)
	}
	jumpingTo := func(target string) *table {
		want := newTable(id)
		want.chains = []chain{
			{name: "new", rules: [][]expr.Any{{&expr.Verdict{Kind: expr.VerdictJump, Chain: target}}}},
			{name: "target"},
		}
		return want
	}

	if err := write(newTable(id), "flush ruleset"); err != nil || n.nft("list tables") != "" {
		t.Errorf("its removal: got %v, and the tables %q", err, n.nft("list tables"))
	}
	if err := write(jumpingTo("missing"), "list ruleset"); !errors.Is(err, unix.ENOENT) || !strings.Contains(n.nft("list ruleset"), "chain old") {
		t.Errorf("a rule that the kernel refuses: got %v, want ENOENT and the old table", err)
	}
	if err := write(jumpingTo("target"), "flush ruleset"); err != nil || !strings.Contains(n.nft("list ruleset"), "jump target") {
		t.Errorf("its replacement: got %v, and\n%s", err, n.nft("list ruleset"))
	}
}

func TestForeignPortsTableIsKept(t *testing.T) {
	n := newTestNamespace(t)
	n.nft("add table inet heddle-ingress { chain mine { accept; }; }")
	e := datapath.PublishedPorts{Services: balancedPorts(1).Services}
	_, err := n.SetTable(e)
	if datapath.FaultOf(err) != datapath.Foreign || !strings.Contains(n.nft("list ruleset"), "mine") {
		t.Errorf("got %v, want an error about a foreign table that stays in place", err)
	}
}
