package kernel

import (
	"fmt"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

func TestManyNamespacesShareAListener(t *testing.T) {
	h := newHost(t)
	var all []datapath.Namespace
	for i := range ownListeners + 2 {
		all = append(all, datapath.Namespace{Name: fmt.Sprint("w", i), Owner: "o"})
		must(t, h.Apply(t.Context(), datapath.SetNamespace{Namespace: all[i]}))
	}
	last, shared := all[len(all)-1], h.Kernel.host.shared
	must(t, h.Apply(t.Context(), datapath.SetNamespace{Namespace: last})) // its watcher is replaced
	if len(shared.watchers) != 2 || len(h.own[last.Name].watcher.sockets) != 1 {
		t.Fatalf("%d namespaces share the listener; the last one has sockets %v", len(shared.watchers), h.own[last.Name].watcher.sockets)
	}
	for _, n := range all[ownListeners-1:] {
		ip(t, h.dir.Path(n.Name), "addr", "add", "10.9.0.1/32", "dev", "lo")
		for reported := false; !reported; {
			waitForSignal(t, "the address in "+n.Name, h.Notified())
			events, _ := h.TakeNotifications()
			reported = slices.ContainsFunc(events, func(one datapath.Event) bool {
				a, ok := one.(datapath.AddressEvent)
				return ok && a.NS == n.NS() && a.Prefix.String() == "10.9.0.1/32"
			})
		}
	}
	shrinkBuffer(t, shared.socket)
	shared.mu.Lock() // block the reader
	run(t, h.dir.Path(last.Name), "sh", "-c", "seq -f 'addr add 10.9.1.%g dev lo' 100 | ip -batch -")
	shared.mu.Unlock()
	for lost := false; !lost; _, lost = h.TakeNotifications() {
		waitForSignal(t, "the loss", h.Notified())
	}
	must(t, h.Apply(t.Context(), datapath.DelNamespace{Namespace: last}))
	if len(shared.watchers) != 1 {
		t.Errorf("%d namespaces share the listener after one was deleted, want 1", len(shared.watchers))
	}
}

// A flood that refills the socket before it is found empty does not hide the losses.
func TestSharedListenerReportsLossDuringFlood(t *testing.T) {
	h := newHost(t)
	n := datapath.Namespace{Name: "w", Owner: "o"}
	must(t, h.Apply(t.Context(), datapath.SetNamespace{Namespace: n}))
	host, err := h.hostNamespace()
	must(t, err)
	_, err = host.AssignNSID(h.own[n.Name].watcher.file)
	must(t, err)
	socket, err := h.listenInAllNamespaces(unix.NETLINK_ROUTE, multicastGroups[unix.NETLINK_ROUTE]...)
	must(t, err)
	defer socket.Close()
	shrinkBuffer(t, socket)

	l := &sharedListener{queue: h.notifications, buf: make([]byte, netlink.MaxNotificationSize)}
	for i := range 100 {
		run(t, h.dir.Path(n.Name), "sh", "-c", fmt.Sprintf("seq -f 'addr add 10.9.%d.%%g dev lo' 20 | ip -batch -", i))
		if !l.next(socket.Fd()) {
			t.Fatal("the flood has paused, so the test is ineffective")
		}
		if _, lost := h.TakeNotifications(); lost {
			return
		}
	}
	t.Error("no loss was reported")
}
