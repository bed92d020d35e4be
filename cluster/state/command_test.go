package state

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func changed[T any](c T, f func(*T)) T { f(&c); return c }

// Every command type appears once in the table, has a unique name and survives a round trip.
func TestCommandTableIsComplete(t *testing.T) {
	rows, names := map[string]int{}, map[string]bool{}
	for _, k := range commands {
		rows[reflect.TypeOf(k.body).Name()]++
		if names[k.name] {
			t.Errorf("two commands are named %s", k.name)
		}
		names[k.name] = true
	}
	var all []string
	for _, m := range regexp.MustCompile(`(?m)^func \(\w+ (\w+)\) apply\(`).FindAllStringSubmatch(source(t), -1) {
		all = append(all, m[1])
	}
	if len(all) != len(commands) {
		t.Errorf("%d types have an apply method, but the table has %d rows", len(all), len(commands))
	}
	for _, name := range all {
		if rows[name] != 1 {
			t.Errorf("%s has %d rows in the table", name, rows[name])
		}
	}
	got := map[string]bool{}
	for _, c := range sampleLog() {
		entry, err := Encode(Level, "", c)
		if err != nil {
			t.Fatal(err)
		}
		e, again, err := decode(entry)
		if err != nil || !reflect.DeepEqual(again, c) {
			t.Errorf("%s: %+v was decoded as %+v (%v)", e.Kind, c, again, err)
		}
		got[e.Kind] = true
	}
	for name := range names {
		if !got[name] {
			t.Errorf("sampleLog has no %s command, so its round trip is untested", name)
		}
	}
}

// source returns the source code of this package.
func source(t *testing.T) string {
	t.Helper()
	names, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	var all []byte
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, text...)
	}
	return string(all)
}

// TestInvalidCommandsAreRejected checks what each command rejects, and that a rejection changes no
// row.
func TestInvalidCommandsAreRejected(t *testing.T) {
	blue := network4("blue", "10.1.0.0/29")
	for _, tc := range []struct {
		name  string
		setup []Command // on top of cluster3
		cmd   Command
		kind  overlay.Kind
		part  string
	}{
		{"second init", nil, initCmd(), overlay.Exists, "already"},
		{"unknown token", nil, join("x", "nope"), overlay.Denied, "unknown"},
		{"expired token", nil, changed(join("x", "wt"), func(j *Join) { j.Now = now + 3600 }), overlay.Denied, "expired at 2027-01-15T09:00:00Z"},
		{"revoked token", []Command{RevokeToken{"wt"}}, join("x", "wt"), overlay.Denied, "revoked"},
		{"rotated token", []Command{RotateTokens{token("wt2", overlay.Worker)}}, join("x", "wt"), overlay.Denied, "revoked"},
		{"used-up token", []Command{CreateToken{changed(token("one", overlay.Worker), func(n *NewToken) { n.Uses = 1 })}, join("x", "one")}, join("y", "one"), overlay.Denied, "used up (1 of 1 uses)"},
		{"same ID, other key", nil, changed(join("w1", "wt"), func(j *Join) { j.Node.Key = node("w2").Key }), overlay.Denied, "another key"},
		{"rejoin with another, expired token", []Command{CreateToken{changed(token("old", overlay.Worker), func(n *NewToken) { n.Expires = now + 1 })}}, join("w1", "old"), overlay.Denied, "expired"},
		{"rejoin with a revoked token", []Command{RevokeToken{"wt"}}, join("w1", "wt"), overlay.Denied, "revoked"},
		{"same name, other node", nil, changed(join("x", "wt"), func(j *Join) { j.Node.Name = "w1" }), overlay.Exists, "rename this host"},
		{"bad name", nil, changed(join("x", "wt"), func(j *Join) { j.Node.Name = "a b" }), overlay.Invalid, "invalid node name"},
		{"bad ID", nil, changed(join("x", "wt"), func(j *Join) { j.Node.ID = "x" }), overlay.Invalid, "malformed"},
		{"no address", nil, changed(join("x", "wt"), func(j *Join) { j.Node.Gossip = netip.AddrPort{} }), overlay.Invalid, "no valid advertise address"},
		{"a removed node rejoins", []Command{RemoveNode{Node: nid("w1")}}, join("w1", "wt"), overlay.Denied, "was removed"},
		{"demote the last manager", nil, SetRole{nid("m1"), overlay.Worker}, overlay.InUse, "last manager"},
		{"invalid role", nil, SetRole{nid("w1"), "king"}, overlay.Invalid, "invalid role"},
		{"role of an unknown node", nil, SetRole{nid("x"), overlay.Worker}, overlay.NotFound, "not found; see `heddle node ls`"},
		{"invalid availability", nil, SetAvailability{nid("w1"), "off"}, overlay.Invalid, "invalid availability"},
		{"address without port", nil, UpdateNode{Node: nid("w1"), Control: netip.MustParseAddrPort("192.0.2.1:0")}, overlay.Invalid, "no port"},
		{"label without key", nil, UpdateNode{Node: nid("w1"), Labels: map[string]string{"": "x"}}, overlay.Invalid, "invalid label"},
		{"too many labels", nil, UpdateNode{Node: nid("w1"), Labels: numbered(overlay.MaxLabels + 1)}, overlay.Invalid, "too many"},
		{"too many labels with the existing ones", []Command{UpdateNode{Node: nid("w1"), Labels: numbered(overlay.MaxLabels)}}, UpdateNode{Node: nid("w1"), Labels: map[string]string{"x": ""}}, overlay.Invalid, "too many"},
		{"remove the last manager", nil, RemoveNode{Node: nid("m1")}, overlay.InUse, "last manager"},
		{"remove an unknown ID", nil, RemoveNode{Node: nid("x")}, overlay.NotFound, "not found; see `heddle node ls`"},
		{"token ID twice", nil, CreateToken{token("wt", overlay.Worker)}, overlay.Exists, "secret"},
		{"token that has already expired", nil, CreateToken{changed(token("n", overlay.Worker), func(n *NewToken) { n.Expires = now })}, overlay.Invalid, "--ttl"},
		{"token without hash", nil, CreateToken{changed(token("n", overlay.Worker), func(n *NewToken) { n.Hash = nil })}, overlay.Invalid, "hash"},
		{"revoke an unknown token", nil, RevokeToken{"n"}, overlay.NotFound, "not found; see `heddle token ls`"},
		{"network name taken", []Command{blue}, changed(blue, func(c *CreateNetwork) { c.ID = netID("other") }), overlay.Exists, `network "blue" already exists`},
		{"network ID taken", []Command{blue}, changed(network4("red"), func(c *CreateNetwork) { c.ID = blue.ID }), overlay.Exists, "already in use"},
		{"network ID malformed", nil, changed(network4("red"), func(c *CreateNetwork) { c.ID = "1" }), overlay.Invalid, "invalid network ID"},
		{"overlap inside", nil, network4("red", "10.1.0.0/24", "10.1.0.128/25"), overlay.Invalid, "overlap"},
		{"all aux", nil, changed(network4("red", "10.1.0.0/30"), func(c *CreateNetwork) {
			c.Spec.Subnets[0].Aux = map[string]netip.Addr{"a": addr("10.1.0.1"), "b": addr("10.1.0.2")}
		}), overlay.Invalid, "no address left for its gateway"},
		{"everything is avoided", nil, changed(network4("red"), func(c *CreateNetwork) { c.Avoid = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")} }), overlay.Exhausted, "--subnet"},
		{"remove an unknown network", nil, RemoveNetwork{netID("x")}, overlay.NotFound, "not found; see `heddle network ls`"},
		{"grant in an unknown network", nil, GrantLease{Network: netID("x"), Node: nid("w1")}, overlay.NotFound, "not found; see `heddle network ls`"},
		{"grant to an unknown node", []Command{blue}, GrantLease{Network: blue.ID, Node: nid("x")}, overlay.NotFound, "not found; see `heddle node ls`"},
		{"grant to a removed node", []Command{blue, RemoveNode{Node: nid("w1")}}, GrantLease{Network: blue.ID, Node: nid("w1")}, overlay.NotFound, "not found; see `heddle node ls`"},
		{"grant to a drained node", []Command{blue, SetAvailability{nid("w1"), overlay.Drain}}, GrantLease{Network: blue.ID, Node: nid("w1")}, overlay.Denied, "availability drain"},
		{"want too much", []Command{blue}, GrantLease{Network: blue.ID, Node: nid("w1"), Want: MaxWant + 1}, overlay.Invalid, "invalid lease request"},
		{"outside the subnet", []Command{blue}, GrantLease{Network: blue.ID, Node: nid("w1"), Addrs: []netip.Addr{addr("10.2.0.1")}}, overlay.Invalid, "not in any subnet"},
		{"no address at all", []Command{blue}, GrantLease{Network: blue.ID, Node: nid("w1"), Addrs: []netip.Addr{{}}}, overlay.Invalid, "not in any subnet"},
		{"the gateway", []Command{blue}, GrantLease{Network: blue.ID, Node: nid("w1"), Addrs: []netip.Addr{addr("10.1.0.1")}}, overlay.Invalid, "gateway"},
		{"broadcast", []Command{blue}, GrantLease{Network: blue.ID, Node: nid("w1"), Addrs: []netip.Addr{addr("10.1.0.7")}}, overlay.Invalid, "broadcast address"},
		{"another node's address", []Command{blue, GrantLease{Network: blue.ID, Node: nid("w2")}}, GrantLease{Network: blue.ID, Node: nid("w1"), Addrs: []netip.Addr{addr("10.1.0.2")}}, overlay.Exists, "leased to node w2"},
		{"a removed node's address", []Command{blue, GrantLease{Network: blue.ID, Node: nid("w2")}, RemoveNode{Node: nid("w2")}}, GrantLease{Network: blue.ID, Node: nid("w1"), Addrs: []netip.Addr{addr("10.1.0.2")}}, overlay.Exists, "leased to node w2, which was removed"},
		{"full", []Command{blue, GrantLease{Network: blue.ID, Node: nid("w2"), Want: 100}}, GrantLease{Network: blue.ID, Node: nid("w1")}, overlay.Exhausted, "heddle network update blue --subnet"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := threeNodes(t)
			w.do(tc.setup...)
			before := asJSON(t, w.s.StateFor(nid("m1")))
			_, err := w.try(tc.cmd)
			wantErr(t, err, tc.kind, tc.part)
			if strings.Contains(err.Error(), "\n") {
				t.Errorf("more than one line: %q", err)
			}
			if after := asJSON(t, w.s.StateFor(nid("m1"))); after != before {
				t.Errorf("the refused command changed %s\nto %s", before, after)
			}
		})
	}
}

func TestInitRefused(t *testing.T) {
	for _, tc := range []struct {
		name string
		f    func(*Init)
		part string
	}{
		{"no cluster", func(c *Init) { c.Cluster = "" }, "no cluster"},
		{"no epoch", func(c *Init) { c.Epoch = 0 }, "no cluster"},
		{"no certificate", func(c *Init) { c.CA = nil }, "can't be read"},
		{"other CA key", func(c *Init) { c.CAKey = key32("x") }, "does not belong"},
		{"torn CA key", func(c *Init) { c.CAKey = append(key32("ca")[:32:32], key32("x")[32:]...) }, "does not belong"},
		{"short signing key", func(c *Init) { c.SigningKeys = [][]byte{{1}} }, "signing keys"},
		{"no gossip key", func(c *Init) { c.GossipKeys = nil }, "gossip keys"},
		{"no port", func(c *Init) { c.Params.DataPathPort = 0 }, "4789"},
		{"pool bits", func(c *Init) { c.Params.PoolBits4 = 8 }, "mask length"},
		{"pool of multicast", func(c *Init) { c.Params.Pools[0] = netip.MustParsePrefix("224.0.0.0/11") }, "reserved"},
		{"no pool prefix", func(c *Init) { c.Params.Pools[1] = netip.Prefix{} }, "can't be cut"},
		{"node without a name", func(c *Init) { c.Node.Name = "" }, "name"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			w := newHarness(t)
			_, err := w.try(changed(initCmd(), tc.f))
			wantErr(t, err, overlay.Invalid, tc.part)
			if w.s.View().Ready() {
				t.Error("a refused init made a cluster")
			}
			w.do(initCmd())
		})
	}
	_, err := newHarness(t).try(network4("blue"))
	wantErr(t, err, overlay.NotMember, "heddle init")
}

func TestInit(t *testing.T) {
	w := newHarness(t)
	res := w.do(initCmd()).(NodeResult)
	v := w.s.View()
	if res.Node.Role != overlay.Manager || res.Node.Number != 1 || res.Revision != 1 || v.Revision != 1 || len(v.Managers()) != 1 {
		t.Errorf("Init = %+v, want manager number 1 at revision 1", res)
	}
	if err := trust(w).CheckRing(); err != nil {
		t.Error(err)
	}
	id, err := trust(w).CheckIdentity(res.Node.Identity)
	if err != nil || id.Node != nid("m1") || id.Number != 1 || !id.Key.Equal(node("m1").Key) {
		t.Errorf("identity %+v: %v", id, err)
	}
}

func TestJoin(t *testing.T) {
	w := threeNodes(t)
	w.do(CreateToken{changed(token("two", overlay.Manager), func(n *NewToken) { n.Uses = 2 })})
	first := w.do(join("m2", "two")).(NodeResult)
	again := w.do(changed(join("m2", "two"), func(j *Join) { j.Now = now + 99999 })).(NodeResult)
	if first.Node.Role != overlay.Manager || first.Node.Number != 4 || asJSON(t, first) != asJSON(t, again) {
		t.Errorf("Join = %+v, then %+v; want manager number 4 both times", first, again)
	}
	if used := w.s.View().Tokens["two"].Used; used != 1 {
		t.Errorf("the token was used %d times, want 1", used)
	}
	w.do(join("m3", "two"), join("m2", "two")) // used up, and known
	if _, err := w.try(join("m4", "two")); err == nil {
		t.Error("a token with two uses was accepted a third time")
	}
	row := w.s.View().Tokens["two"].Row()
	if row.Uses != 0 || row.Expires.Unix() != now+3600 || w.s.View().Tokens["wt"].Row().Uses != -1 {
		t.Errorf("token row = %+v, want no uses left", row)
	}
	w.do(RemoveNode{Node: nid("w2"), Consent: true})
	if n := w.do(changed(join("w9", "wt"), func(j *Join) { j.Node.Name = "w2" })).(NodeResult); n.Node.Number != 6 {
		t.Errorf("a number was given twice: %d", n.Node.Number)
	}
}

func TestNodes(t *testing.T) {
	w := threeNodes(t)
	up := w.do(SetRole{nid("w1"), overlay.Manager}).(NodeResult)
	if up.Node.Role != overlay.Manager || up.Node.Index != w.index {
		t.Errorf("SetRole = %+v, want a manager at the latest index", up)
	}
	rev := w.s.View().Revision
	w.do(SetRole{nid("w1"), overlay.Manager}, UpdateNode{Node: nid("w1")})
	if got := w.s.View().Revision; got != rev {
		t.Errorf("no-op commands changed the revision to %d from %d", got, rev)
	}
	w.do(SetRole{nid("m1"), overlay.Worker}, RemoveNode{Node: nid("m1"), Consent: true})
	n := w.do(SetAvailability{nid("w2"), overlay.Pause}, UpdateNode{Node: nid("w2"), Gossip: netip.MustParseAddrPort("[2001:db8::1]:7")}).(NodeResult).Node
	if n.Availability != overlay.Pause || n.Gossip.Port() != 7 || n.Control != node("w2").Control {
		t.Errorf("node = %+v, want it paused, with only its gossip address changed", n)
	}
	first := w.do(RemoveNode{Node: nid("w2")}).(RemovalResult)
	again := w.do(RemoveNode{Node: nid("w2")}).(RemovalResult)
	r, err := w.s.StateFor(nid("w1")).Trust().CheckRemoval(first.Removal)
	if err != nil || r.Node != nid("w2") || first.Removal.Digest() != again.Removal.Digest() {
		t.Errorf("CheckRemoval = %+v, %v; want the same removal of w2 both times", r, err)
	}
}

// numbered returns n labels.
func numbered(n int) map[string]string {
	out := map[string]string{}
	for i := range n {
		out[strconv.Itoa(i)] = ""
	}
	return out
}

// All nodes see a node's labels. Changing one label affects neither the others nor rows that
// readers already hold.
func TestNodeLabels(t *testing.T) {
	w := threeNodes(t)
	was := w.do(UpdateNode{Node: nid("w1"), Labels: map[string]string{"rack": "a4", "ssd": ""}}).(NodeResult).Node
	seen := w.s.StateFor(nid("w2"))
	w.do(UpdateNode{Node: nid("w1"), DropLabels: []string{"ssd", "none"}, Labels: map[string]string{"rack": "a5", "zone": "b"}})
	d, ok := w.s.Since(seen.Revision, nid("w2"))
	if got := fmt.Sprint(d.Apply(seen).Nodes[nid("w1")].Labels); !ok || got != "map[rack:a5 zone:b]" {
		t.Errorf("another node sees %s", got)
	}
	if got := fmt.Sprint(was.Labels); got != "map[rack:a4 ssd:]" {
		t.Errorf("the previously returned row now has %s", got)
	}
	rev := w.s.View().Revision
	w.do(UpdateNode{Node: nid("w1"), DropLabels: []string{"none"}, Labels: map[string]string{"zone": "b"}})
	if got := w.s.View().Revision; got != rev {
		t.Errorf("unchanged labels changed the revision to %d from %d", got, rev)
	}
	if n := w.do(UpdateNode{Node: nid("w1"), DropLabels: []string{"rack", "zone"}}).(NodeResult).Node; n.Labels != nil {
		t.Errorf("labels after dropping all = %v, want nil", n.Labels)
	}
}

func TestUnusableTokensArePruned(t *testing.T) {
	w := threeNodes(t)
	for i := range maxInvalidTokens + 10 {
		name := "t" + strings.Repeat("x", i%7) + string(rune('a'+i%26)) + strings.Repeat("y", i/26)
		n := token(name, overlay.Worker)
		n.Created, n.Expires = int64(i+1), int64(i+2)
		w.do(CreateToken{n})
	}
	w.do(CreateToken{token("last", overlay.Worker)})
	if n := len(w.s.View().Tokens); n != maxInvalidTokens+3 {
		t.Errorf("%d tokens are kept, want %d", n, maxInvalidTokens+3)
	}
	w.do(join("w7", "wt"), join("w8", "last"))
}

func TestCreateNetwork(t *testing.T) {
	w := threeNodes(t)
	create := func(c CreateNetwork) overlay.Network { return w.do(c).(NetworkResult).Network }
	for _, tc := range []struct {
		name string
		cmd  CreateNetwork
		want string // subnets with gateways
		vni  uint32
	}{
		{"first", network4("a"), "10.64.0.0/24 10.64.0.1", 0},
		{"both families", network46("b"), "10.64.1.0/24 10.64.1.1 fd12:3456:789a::/64 fd12:3456:789a::1", 1},
		{"equal to another's", network4("c", "10.64.0.0/24"), "10.64.0.0/24 10.64.0.1", 2},
		{"inside the pool", network4("d", "10.64.3.0/25"), "10.64.3.0/25 10.64.3.1", 3},
		{"two subnets", network4("e", "10.9.0.0/30", "10.8.0.0/30"), "10.9.0.0/30 10.9.0.1 10.8.0.0/30 10.8.0.1", 4},
		{"IPv6 implied", network4("f", "fd00::/64"), "fd00::/64 fd00::1 10.64.2.0/24 10.64.2.1", 5},
		{"around what is taken", network4("g"), "10.64.4.0/24 10.64.4.1", 6},
		{"gateway given", changed(network4("h", "10.7.0.0/24"), func(c *CreateNetwork) { c.Spec.Subnets[0].Gateway = addr("10.7.0.254") }), "10.7.0.0/24 10.7.0.254", 7},
		{"around what nodes route", changed(network4("i"), func(c *CreateNetwork) { c.Avoid = []netip.Prefix{netip.MustParsePrefix("10.64.0.0/13")} }), "10.72.0.0/24 10.72.0.1", 8},
	} {
		n := create(tc.cmd)
		var got []string
		for _, s := range n.Subnets {
			got = append(got, s.Prefix.String(), s.Gateway.String())
		}
		if strings.Join(got, " ") != tc.want || n.VNI != overlay.MinVNI+tc.vni || n.Created != w.index {
			t.Errorf("%s: %v VNI +%d", tc.name, got, n.VNI-overlay.MinVNI)
		}
	}
	w.do(RemoveNetwork{netID("a")}) // c has the same subnet
	if n := create(network4("j")); n.Subnets[0].Prefix.String() != "10.64.5.0/24" || n.VNI != overlay.MinVNI+9 {
		t.Errorf("network = %+v, want the next subnet and VNI", n)
	}
	w.do(RemoveNetwork{netID("c")})
	if n := create(network4("k")); n.Subnets[0].Prefix.String() != "10.64.0.0/24" {
		t.Errorf("the lowest subnet was not reused: %+v", n)
	}
}

// TestVNIsRotate checks that VNI allocation wraps around and delays reuse.
func TestVNIsRotate(t *testing.T) {
	w := threeNodes(t)
	w.do(network4("a"), network4("b"), RemoveNetwork{netID("a")})
	w.s.tables.NextVNI = overlay.MaxVNI
	for i, want := range []uint32{overlay.MaxVNI, overlay.MinVNI, overlay.MinVNI + 2} { // b has MinVNI+1
		n := w.do(network4("n" + string(rune('0'+i)))).(NetworkResult).Network
		if n.VNI != want {
			t.Errorf("VNI %d, want %d", n.VNI, want)
		}
	}
	gone := w.do(network4("gone")).(NetworkResult).Network
	w.do(RemoveNetwork{netID("gone")})
	if next := w.do(network4("next")).(NetworkResult).Network; next.VNI == gone.VNI {
		t.Errorf("VNI %d was reused immediately", next.VNI)
	}
}

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func TestGrant(t *testing.T) {
	w := threeNodes(t)
	w.do(network46("blue"))
	g := w.do(GrantLease{Network: netID("blue"), Node: nid("w1")}).(GrantResult)
	if g.Network.Name != "blue" || len(g.Leases) != 1 || g.Lease.Digest() != g.Leases[nid("w1")].Digest() || g.Revision != w.index {
		t.Errorf("GrantLease = %+v, want one lease in blue at the latest revision", g)
	}
	want := func(node, text string) {
		t.Helper()
		l := w.leaseOf("blue", node)
		if got := grantsText(l); got != text || l.Node != nid(node) || l.Network != netID("blue") {
			t.Errorf("%s has %s, want %s", node, got, text)
		}
	}
	want("w1", "10.64.0.2-10.64.0.9 fd12:3456:789a::2-fd12:3456:789a::9")
	ask := func(node string, n int, addrs ...string) {
		t.Helper()
		c := GrantLease{Network: netID("blue"), Node: nid(node), Want: n}
		for _, a := range addrs {
			c.Addrs = append(c.Addrs, addr(a))
		}
		w.do(c)
	}
	ask("w2", 1, "10.64.0.10", "fd12:3456:789a::ffff")
	want("w2", "10.64.0.10-10.64.0.11 fd12:3456:789a::a-fd12:3456:789a::a fd12:3456:789a::ffff-fd12:3456:789a::ffff")
	ask("w1", 0, "10.64.0.5", "10.64.0.200", "10.64.0.200")
	want("w1", "10.64.0.2-10.64.0.9 fd12:3456:789a::2-fd12:3456:789a::9 10.64.0.200-10.64.0.200")
	if l := w.leaseOf("blue", "w1"); l.Grants[2].Index != w.index || l.Grants[0].Index == w.index || l.Index != w.index {
		t.Errorf("indexes of %+v", l)
	}
	rev := w.s.View().Revision
	ask("w1", 0, "10.64.0.5") // already leased to w1
	if w.s.View().Revision != rev {
		t.Error("an empty grant changed the revision")
	}
	ask("w1", 0)
	want("w1", "10.64.0.2-10.64.0.9 fd12:3456:789a::2-fd12:3456:789a::9 10.64.0.200-10.64.0.200 10.64.0.12-10.64.0.19 fd12:3456:789a::b-fd12:3456:789a::12")
	if g.Leases[nid("w2")].Body != nil {
		t.Error("a result changed after it was returned")
	}
	w.do(RemoveNode{Node: nid("w1"), Consent: true})
	ask("w2", 0, "10.64.0.5")
	ask("m1", 2)
	want("m1", "10.64.0.2-10.64.0.3 fd12:3456:789a::2-fd12:3456:789a::3")
}

// TestSmallSubnet uses a /29 to its last address: 8 less network, gateway and broadcast.
func TestSmallSubnet(t *testing.T) {
	for _, consent := range []bool{true, false} {
		w := threeNodes(t)
		w.do(network4("blue", "10.1.0.0/29"))
		for i, node := range []string{"w1", "w2", "w1", "m1", "w2"} { // each gets one address, because grants are an eighth of what is free
			w.do(GrantLease{Network: netID("blue"), Node: nid(node)})
			if n := len(w.leaseOf("blue", node).Grants); n > 2 {
				t.Errorf("grant %d: %d runs", i, n)
			}
		}
		for _, node := range []string{"w1", "w2", "m1"} {
			_, err := w.try(GrantLease{Network: netID("blue"), Node: nid(node)})
			wantErr(t, err, overlay.Exhausted, "all are leased")
		}
		w.do(RemoveNode{Node: nid("w1"), Consent: consent})
		left := 0
		for ; ; left++ {
			if _, err := w.try(GrantLease{Network: netID("blue"), Node: nid("m1")}); err != nil {
				break
			}
		}
		if want := map[bool]int{true: 2, false: 0}[consent]; left != want {
			t.Errorf("consent %v: %d more addresses, want %d", consent, left, want)
		}
	}
}

// TestManyAddresses leases 4,000 addresses, then as many separate ranges as fit in a lease.
func TestManyAddresses(t *testing.T) {
	w := threeNodes(t)
	c := network4("blue", "10.1.0.0/16", "fd12:3456:789a:bcde:1234:5678:9abc:0/112")
	w.do(c)
	for w.s.tables.pools[c.ID].grants[nid("w1")] == nil || countAddresses(w.s.tables.pools[c.ID].grants[nid("w1")], true) < 4000 {
		w.do(GrantLease{Network: c.ID, Node: nid("w1")})
	}
	for i := range 1000 { // until the statement is full
		_, err := w.try(GrantLease{Network: c.ID, Node: nid("w2"), Want: 1, Addrs: []netip.Addr{netip.AddrFrom4([4]byte{10, 1, 200, byte(2 * i)})}})
		if err != nil {
			wantErr(t, err, overlay.Exhausted, "too many address ranges")
			if i < 50 {
				t.Errorf("only %d runs", i)
			}
			return
		}
	}
	t.Error("lease size is unbounded")
}

// A node can participate without addresses, even while it is drained, and lease addresses later.
func TestBareGrant(t *testing.T) {
	w := threeNodes(t)
	w.do(network46("blue"))
	w.do(SetAvailability{nid("w1"), overlay.Drain})
	bare := GrantLease{Network: netID("blue"), Node: nid("w1"), Bare: true}
	g := w.do(bare).(GrantResult)
	if _, in := g.Leases[nid("w1")]; !in || grantsText(w.leaseOf("blue", "w1")) != "" {
		t.Fatalf("lease = %q in %+v, want an empty one", grantsText(w.leaseOf("blue", "w1")), g)
	}
	if f := w.s.StateFor(nid("w1")); len(f.Leases[netID("blue")]) != 1 {
		t.Errorf("leases in the node's state = %v", f.Leases)
	}
	rev := w.s.View().Revision
	w.do(bare)
	if w.s.View().Revision != rev {
		t.Error("a repeated bare grant changed the revision")
	}
	w.do(SetAvailability{nid("w1"), overlay.Active})
	w.do(GrantLease{Network: netID("blue"), Node: nid("w1"), Want: 1})
	want := "10.64.0.2-10.64.0.2 fd12:3456:789a::2-fd12:3456:789a::2"
	w.do(bare)
	if got := grantsText(w.leaseOf("blue", "w1")); got != want {
		t.Errorf("lease = %s, want %s", got, want)
	}
}
