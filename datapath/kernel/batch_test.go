package kernel

import (
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// requestCounts returns the number of netlink requests so far, and how many of them were dumps. The loop
// must be idle.
func (k *Kernel) requestCounts() (requests, dumps int) {
	all := []*namespace{k.host}
	for _, n := range k.own {
		all = append(all, n)
	}
	for _, n := range all {
		requests, dumps = requests+n.Requests, dumps+n.Dumps
		if n.rules != nil {
			requests, dumps = requests+n.rules.Requests, dumps+n.rules.Dumps
		}
	}
	return requests, dumps
}

// waitIdle waits until the loop has processed all notifications.
func (n *node) waitIdle(t *testing.T) {
	t.Helper()
	time.Sleep(4 * 50 * time.Millisecond) // four times the loop's debounce interval
}

func (n *node) addRemoteEndpoints(from, to int) {
	for i := from; i < to; i++ {
		n.o.Endpoints = append(n.o.Endpoints, datapathtest.Endpoint{N: 1000 + i, VTEP: vtep(1)})
	}
}

// With 10,000 remote endpoints, one more costs one request for its FDB entry and one for each
// address. The notifications for the 40,000 entries do not trigger a read.
func TestTenThousand(t *testing.T) {
	n := newNode(t)
	n.apply(t)
	read := n.loop.Status().Read
	n.addRemoteEndpoints(0, 10000)
	n.apply(t)
	n.waitIdle(t)
	all := n.o.Endpoints
	for _, c := range []struct {
		name     string
		change   func()
		requests int
	}{
		{"add one", func() { n.addRemoteEndpoints(10000, 10001) }, 3},
		{"remove one", func() { n.o.Endpoints = all }, 3},
		{"move one", func() { n.o.Endpoints[5000].VTEP = vtep(2) }, 1},
	} {
		requests, dumps := n.requestCounts()
		c.change()
		n.apply(t)
		n.waitIdle(t)
		if r, d := n.requestCounts(); r-requests != c.requests || d != dumps {
			t.Errorf("%s: %d requests and %d dumps, want %d requests", c.name, r-requests, d-dumps, c.requests)
		}
	}
	if n.loop.Status().Read != read {
		t.Error("heddle's own changes triggered a read")
	}
	c := n.o.Config()
	if ops := n.pendingOps(t, &c); len(ops) > 0 {
		t.Errorf("%d operations remain, the first is %v", len(ops), ops[0])
	}
}

// Each operation in a batch gets its own error, and a failure does not stop the rest.
func TestBatchReportsEachError(t *testing.T) {
	n := newNode(t)
	n.apply(t)
	n.stop()
	have := datapathtest.Endpoint{N: 1, VTEP: vtep(1)}
	ns := n.o.NS()
	set := func(link string, mac datapath.MAC) datapath.Op {
		return datapath.SetFDB{FDBEntry: datapath.FDBEntry{NS: ns, Link: link, MAC: mac, VTEP: vtep(1), Owner: have.Owner()}}
	}
	ops := []datapath.Op{
		set("vx0", datapath.MAC{2, 0, 0, 0, 0, 1}),
		datapath.SetFDB{FDBEntry: datapath.FDBEntry{NS: ns, Link: "vx0"}}, // the bridge rejects the zero MAC
		set("vx0", datapath.MAC{2, 0, 0, 0, 0, 3}),
		datapath.DelNeighbor{Neighbor: datapath.Neighbor{NS: ns, Link: "br0", IP: have.IPv6()}}, // does not exist
		set("none", datapath.MAC{2, 0, 0, 0, 0, 5}),
		datapath.SetNeighbor{Neighbor: datapath.Neighbor{NS: ns, Link: "br0", IP: have.IPv4(), MAC: have.MAC()}},
	}
	for i, err := range n.ApplyEntries(t.Context(), ops) {
		if bad := i == 1 || i == 4; (err != nil) != bad {
			t.Errorf("%s: %v", ops[i], err)
		} else if bad && !strings.Contains(err.Error(), ops[i].String()) {
			t.Errorf("%q does not say what failed", err)
		}
	}
	c := n.o.Config()
	s, err := n.Read(t.Context(), &c)
	must(t, err)
	if len(s.FDB) != 2 || len(s.Neighbors) != 1 {
		t.Errorf("unexpected state:\n%s", s)
	}
}

// Changes whose notifications are lost in an overrun are found as soon as the loss is reported.
func TestResyncAfterLostNotifications(t *testing.T) {
	n := newNode(t)
	n.addRemoteEndpoints(0, 500)
	n.apply(t)
	n.waitIdle(t)
	ns, w := n.dir.Path("heddle-n1"), n.own["heddle-n1"].watcher
	for _, s := range w.sockets {
		shrinkBuffer(t, s)
	}
	w.mu.Lock() // block the reader
	ip(t, ns, "neigh", "flush", "dev", "br0", "nud", "permanent")
	mac := datapathtest.Endpoint{N: 1499}.MAC().String()
	run(t, ns, "bridge", "fdb", "del", mac, "dev", "vx0", "self")
	w.mu.Unlock()
	c := n.o.Config()
	n.waitForSync(t, "the repair", &c)
	if !dropped(run(t, ns, "cat", "/proc/net/netlink")) {
		t.Error("no notification was lost, so the test is ineffective")
	}
}

// shrinkBuffer leaves room for only a few notifications in a socket.
func shrinkBuffer(t *testing.T, s *os.File) {
	raw, err := s.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, 4096) }))
	must(t, err)
}

// dropped reports whether any socket in /proc/net/netlink has dropped notifications.
func dropped(table string) bool {
	const drops = 8 // the column
	for line := range strings.Lines(table) {
		if f := strings.Fields(line); len(f) > drops && f[drops] != "0" && f[drops] != "Drops" {
			return true
		}
	}
	return false
}
