package kernel

import (
	"errors"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/e2e/frames"
	"github.com/heddle-net/heddle/internal/testenv"
)

// newMacvlanHost returns a host with two macvlan workloads on one of its links.
func newMacvlanHost(t *testing.T) (h *host, one, two datapathtest.Endpoint) {
	h = newHost(t)
	h.Wire(t, "wire")
	one, two = datapathtest.Endpoint{N: 1, NS: h.Workload(t, "w1")}, datapathtest.Endpoint{N: 2, NS: h.Workload(t, "w2")}
	h.converge(t, datapathtest.OnWire("bridge", one, two))
	return h, one, two
}

// converge applies the operations that bring the kernel to the desired state.
func (h *host) converge(t *testing.T, want datapath.Config) {
	t.Helper()
	have, err := h.Read(t.Context(), &want)
	must(t, err)
	for _, op := range datapath.Diff(have, &want) {
		must(t, h.Apply(t.Context(), op))
	}
	h.CloseForeign()
}

// A macvlan workload cannot spoof either. Its frames are filtered in its own namespace, because the
// link has no bridge side.
func TestMacvlanSpoofingIsDropped(t *testing.T) {
	h, one, two := newMacvlanHost(t)
	from, to := rawSocket(t, one.NS.Path, "eth0"), rawSocket(t, two.NS.Path, "eth0")
	passed, stopped := 0, map[string]uint64{}
	for _, f := range frames.From(stationOf(one), stationOf(two), stationOf(two)) {
		_, err := unix.Write(from, f.Bytes)
		if f.Kind != "" && errors.Is(err, unix.ENOBUFS) { // the sender of a dropped frame gets ENOBUFS
			err = nil
		}
		must(t, err)
		legitimate := f.Kind == ""
		if receivesFrame(to, f.Bytes, map[bool]time.Duration{true: testenv.Timeout}[legitimate]) != legitimate {
			t.Errorf("%s (%q): delivered = %v, want the opposite", f.Name, f.Kind, !legitimate)
		}
		if legitimate {
			passed++
		} else {
			stopped[f.Kind]++
		}
	}
	all, err := h.Tables.Dropped(one.NS)
	must(t, err)
	for kind, n := range all["eth0"] {
		if n != stopped[string(kind)] || n == 0 {
			t.Errorf("%d frames of the kind %s were dropped, want %d", n, kind, stopped[string(kind)])
		}
	}
	if passed == 0 || len(stopped) != len(all["eth0"]) {
		t.Errorf("%d legitimate frames, spoofed frames %v", passed, stopped)
	}
}

// A restarted daemon finds the links that an earlier one left in workload namespaces.
func TestLeftoverLinksAreRemoved(t *testing.T) {
	h, one, two := newMacvlanHost(t)
	again := &host{Kernel: New(Config{Host: h.lab.Path("host"), Netns: h.dir}), dir: h.dir, lab: h.lab}
	t.Cleanup(again.Close)
	again.converge(t, datapathtest.OnWire("bridge", one))
	if links := ip(t, two.NS.Path, "-o", "link"); len(links) == 0 || strings.Contains(links, "eth0") {
		t.Errorf("unexpected links in the second workload: %s", links)
	}
	if links := ip(t, one.NS.Path, "-o", "link"); !strings.Contains(links, "eth0") {
		t.Errorf("unexpected links in the first workload: %s", links)
	}
}

// An address that another machine on the segment uses is refused, in both families.
func TestAddressConflictIsRejected(t *testing.T) {
	for _, with := range []string{"ip4", "ip6"} {
		h := newHost(t)
		h.Wire(t, "wire")
		one, other := datapathtest.Endpoint{N: 1, NS: h.Workload(t, "w1")}, h.Workload(t, "other")
		host := h.lab.Path("host")
		ip(t, host, "link", "set", "wire-end", "netns", other.Path)
		ip(t, other.Path, "link", "set", "wire-end", "up")
		at := map[string]string{"ip4": one.IPv4().String() + "/16", "ip6": one.IPv6().String() + "/64"}[with]
		ip(t, other.Path, "addr", "add", at, "dev", "wire-end", "nodad")
		want := datapathtest.OnWire("bridge", one)
		refused := func() (err error) {
			have, err := h.Read(t.Context(), &want)
			must(t, err)
			for _, op := range datapath.Diff(have, &want) {
				if err = h.Apply(t.Context(), op); err != nil {
					return err
				}
			}
			return nil
		}
		if err := refused(); datapath.FaultOf(err) != datapath.Claimed || !strings.Contains(err.Error(), strings.Split(at, "/")[0]+" is in use by") {
			t.Errorf("%s: got %v, want an address conflict", with, err)
		}
		ip(t, other.Path, "addr", "del", at, "dev", "wire-end")
		ip(t, host, "addr", "add", at, "dev", "wire", "nodad")
		if err := refused(); datapath.FaultOf(err) != datapath.Claimed || !strings.Contains(err.Error(), "in use by this host") {
			t.Errorf("%s: got %v, want a conflict with the host's address", with, err)
		}
		ip(t, host, "addr", "del", at, "dev", "wire")
		if err := refused(); err != nil {
			t.Errorf("%s: still refused after the address was released: %v", with, err)
		}
	}
}

// When a parent is deleted and recreated under the same name, its children are recreated on it.
func TestChildFollowsRecreatedParent(t *testing.T) {
	for _, mode := range []string{"bridge", "passthru"} {
		h := newHost(t)
		h.Wire(t, "wire")
		want := datapathtest.OnWire(mode, datapathtest.Endpoint{N: 1, NS: h.Workload(t, "w1")})
		h.converge(t, want)
		ip(t, h.lab.Path("host"), "link", "del", "wire")
		h.Wire(t, "wire")
		h.converge(t, want)
		time.Sleep(300 * time.Millisecond)
		have, err := h.Read(t.Context(), &want)
		must(t, err)
		if ops := datapath.Diff(have, &want); len(ops) > 0 || datapath.Drift(datapathtest.StateOf(want), have)["link"] > 0 {
			t.Errorf("%s: remaining operations %v, drift %v", mode, ops, datapath.Drift(datapathtest.StateOf(want), have))
		}
	}
}

// A child link follows its parent's MTU, also upwards.
func TestChildFollowsParentMTU(t *testing.T) {
	h, one, two := newMacvlanHost(t)
	for _, mtu := range []string{"1400", "9000", "1500"} {
		ip(t, h.lab.Path("host"), "link", "set", "wire", "mtu", mtu)
		h.converge(t, datapathtest.OnWire("bridge", one, two))
		if out := ip(t, two.NS.Path, "-o", "link", "show", "eth0"); !strings.Contains(out, " mtu "+mtu+" ") {
			t.Errorf("parent MTU %s, but the workload has %s", mtu, out)
		}
	}
}

// A link that a container runtime moves into a workload is left alone, even across a restart, and
// is adopted once it is desired there.
func TestLinkMovedByRuntimeIsAdopted(t *testing.T) {
	h := newHost(t)
	h.Wire(t, "wire")
	root, one := h.lab.Path("host"), datapathtest.Endpoint{N: 1, NS: h.Workload(t, "w1")}
	attached := datapathtest.OnWire("bridge", one)
	l := attached.Links[0]
	l.NS, l.Name, l.HandoverAddrs = datapath.NS{}, "heddle-e1", datapath.ListOf(one.IPv4(), one.IPv6())
	handed := datapath.Config{Links: []datapath.Link{l}}
	h.converge(t, handed)
	if out := ip(t, root, "-o", "link", "show", l.Name); strings.Contains(out, "UP") {
		t.Errorf("the link was brought up: %s", out)
	}
	created, err := h.Read(t.Context(), &handed)
	must(t, err)
	ip(t, root, "link", "set", l.Name, "netns", one.NS.Path)
	ip(t, one.NS.Path, "link", "set", l.Name, "name", "eth0", "up")
	index := func() string {
		first, _, _ := strings.Cut(ip(t, one.NS.Path, "-o", "link", "show", "eth0"), ":")
		return first
	}
	before := index()

	again := &host{Kernel: New(Config{Host: root, Netns: h.dir}), dir: h.dir, lab: h.lab}
	t.Cleanup(again.Close)
	for _, k := range []*host{h, again} {
		have, err := k.Read(t.Context(), &handed)
		must(t, err)
		have.KeepUnreadable(created)
		if ops := datapath.Diff(have, &handed); len(ops) > 0 {
			t.Errorf("operations while the link is being moved: %v", ops)
		}
		created = datapath.NewState()
	}
	if ns, name, err := h.Host.LinkOf(one.NS.Path, l.Owner); ns != one.NS || name != "eth0" || err != nil {
		t.Errorf("LinkOf() = %s in %s, %v", name, ns, err)
	}
	for _, op := range datapath.Diff(datapath.NewState(), &attached) {
		must(t, again.Apply(t.Context(), op))
	}
	if now := index(); now != before {
		t.Errorf("the interface index changed from %s to %s", before, now)
	}
}

// The deletion of a link in a foreign namespace is reported.
func TestLinkDeletionInForeignNamespaceIsReported(t *testing.T) {
	h, one, two := newMacvlanHost(t)
	want := datapathtest.OnWire("bridge", one, two)
	b, err := h.OpenBalancer(one.NS) // as the load balancer's loop does
	must(t, err)
	b.Close()
	have, err := h.Read(t.Context(), &want)
	must(t, err)
	h.CloseForeign()
	time.Sleep(100 * time.Millisecond)
	if events, lost := h.TakeNotifications(); lost || len(datapath.UnexpectedEvents(have, events)) > 0 {
		t.Errorf("heddle's own changes are reported as unexpected: %v", events)
	}
	ip(t, one.NS.Path, "link", "del", "eth0")
	for end := time.Now().Add(testenv.Timeout); ; {
		events, _ := h.TakeNotifications()
		if len(datapath.UnexpectedEvents(have, events)) > 0 {
			return
		}
		if time.Now().After(end) {
			t.Fatal("the deletion was not reported")
		}
		time.Sleep(time.Millisecond)
	}
}

// A plugin that names the wrong link cannot take the host off its network.
func TestPluginCannotTakeHostLink(t *testing.T) {
	h := newHost(t)
	h.Wire(t, "wire")
	root := h.lab.Path("host")
	ip(t, root, "addr", "add", "192.0.2.77/24", "dev", "wire")
	g := datapath.PluginLink{Name: "wire", NS: h.Workload(t, "w1"), IfName: "eth0"}
	if err := h.TakeLink(g); datapath.FaultOf(err) != datapath.Foreign {
		t.Errorf("TakeLink() = %v, want a Foreign fault", err)
	}
	if out := ip(t, root, "addr", "show", "wire"); !strings.Contains(out, "192.0.2.77") {
		t.Errorf("the host's link lost its address: %s", out)
	}
	ip(t, root, "addr", "flush", "dev", "wire")
	must(t, h.TakeLink(g))
	must(t, h.ReturnLink(g))
	ip(t, root, "link", "show", "wire")
}

// A parent in passthru mode is refused to a second workload, even if the host has a link with the
// name that the second one would get.
func TestPassthruParentIsExclusive(t *testing.T) {
	h := newHost(t)
	h.Wire(t, "wire")
	if !strings.Contains(ip(t, h.lab.Path("host"), "-o", "link"), "eth0") {
		h.Foreign(t, datapath.LinkKey{NS: datapath.NS{Path: h.lab.Path("host")}, Name: "eth0"})
	}
	h.converge(t, datapathtest.OnWire("passthru", datapathtest.Endpoint{N: 1, NS: h.Workload(t, "w1")}))
	second := datapathtest.OnWire("passthru", datapathtest.Endpoint{N: 2, NS: h.Workload(t, "w2")})
	if err := h.Apply(t.Context(), datapath.AddLink{Link: second.Links[0]}); datapath.FaultOf(err) != datapath.Taken {
		t.Errorf("second workload: got %v, want a Taken fault", err)
	}
}
