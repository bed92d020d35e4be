package kernel

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/internal/testenv"
)

// connectIdle returns both ends of a connection to port 81 of w1.
func (o *outage) connectIdle(t *testing.T, from, to string) (client, server *net.TCPConn) {
	t.Helper()
	l, err := inNetns(t, o.w1.Path, func() (net.Listener, error) {
		return (&net.ListenConfig{KeepAlive: -1}).Listen(t.Context(), "tcp4", ":81")
	})
	must(t, err)
	defer l.Close()

	c, err := dialFromPort(t, from, 0, to, testenv.Timeout)
	must(t, err)
	s, err := l.Accept()
	must(t, err)
	t.Cleanup(func() { c.Close(); s.Close() })
	return c.(*net.TCPConn), s.(*net.TCPConn)
}

func TestWatchFollowsConnections(t *testing.T) {
	o := newOutage(t)
	watch, err := o.Kernel.WatchConnections(o.w1, o.failed[0].IPs)
	must(t, err)
	defer watch.Close()
	await := func(what string, wantOpen, wantClosing bool) {
		t.Helper()
		waitFor(t, what, func() bool {
			isOpen, isClosing, err := watch.Check()
			return err == nil && isOpen == wantOpen && isClosing == wantClosing
		})
	}

	_, first := o.connectIdle(t, o.w2.Path, "10.64.0.1:81")
	await("an open connection", true, false)
	_, second := o.connectIdle(t, o.w2.Path, "10.64.0.1:81")
	must(t, first.Close())
	await("the second connection", true, false)

	o.silence(t)
	must(t, second.Close())
	await("an unacknowledged FIN", false, true)
	o.restore(t)
	await("its acknowledgment", false, false)
}

func TestResetGoneAsksTheNextOwner(t *testing.T) {
	o := newOutage(t)
	stale, vanished := o.connectIdle(t, o.w2.Path, "10.64.0.1:81")
	vanish(t, vanished)
	current := connectTo(t, "w1", o.w2.Path, 0, "10.64.0.1:80")

	untilCleanup(t, func(ctx context.Context) error {
		_, err := o.Kernel.StandIn().ResetGone(ctx, o.clients, o.failed, func() []datapath.Fate { return []datapath.Fate{datapath.Reused} })
		return err
	})
	wantReadError(t, stale, syscall.ECONNRESET)
	wantAnswer(t, current, "w1")
}

func TestSeverResetsBothEnds(t *testing.T) {
	o := newOutage(t)
	apply := func(c datapath.Config) { must(t, o.loop.Wait(t.Context(), o.loop.Set(c), "n1", "publish")) }
	kept := datapathtest.Published{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}}
	apply(o.o.Publish(kept, datapathtest.Published{Proto: "tcp", Port: 8081, Target: 81, Endpoints: []int{1}}))
	other := connectTo(t, "w1", o.outside, 0, "10.99.0.1:8080")
	client, server := o.connectIdle(t, o.outside, "10.99.0.1:8081")

	// A client that has its FIN can still read what it was sent.
	finished, closing := o.connectIdle(t, o.outside, "10.99.0.1:8081")
	must(t, closing.CloseWrite())
	waitFor(t, "the FIN's acknowledgment", func() bool { return run(t, o.w1.Path, "ss", "-Htn", "state", "fin-wait-2") != "" })

	severed, inHost := make(chan []conntrack.Flow, 1), make(chan []conntrack.Flow, 1)
	defer o.Kernel.SeverWith(func(ns datapath.NS, flows []conntrack.Flow) {
		if ns == o.clients.NS {
			severed <- flows
		} else {
			inHost <- flows
		}
	})()
	apply(o.o.Publish(kept))
	flows := <-severed
	if slices.ContainsFunc(flows, func(f conntrack.Flow) bool { return f.Source == netip.MustParseAddrPort(finished.LocalAddr().String()) }) {
		t.Error("a client that has its FIN is among the severed")
	}

	// The network's resets come late: the canceled context skips the time for which the host keeps its entries anyway.
	standIn, networks := o.Kernel.StandIn(), []datapath.Clients{o.clients}
	expired, cancel := context.WithCancel(t.Context())
	cancel()
	must(t, standIn.Sever(expired, networks, datapath.NS{}, <-inHost, func() {
		must(t, standIn.Sever(t.Context(), networks, o.clients.NS, flows, nil))
	}))
	wantReadError(t, client, syscall.ECONNRESET)
	wantReadError(t, server, syscall.ECONNRESET)
	wantAnswer(t, other, "w1")
}
