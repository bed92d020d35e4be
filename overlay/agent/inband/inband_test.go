//go:build linux

package inband

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
	"golang.org/x/sys/unix"
)

// inner has the nodes' addresses. The loopback interface of one namespace stands in for their tunnels.
var inner = map[overlay.NodeID]netip.Addr{
	"a": netip.MustParseAddr("fd00::a"), "b": netip.MustParseAddr("fd00::b"), "c": netip.MustParseAddr("fd00::c"),
}

func newNamespace(t *testing.T) (ns *os.File) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip")
	err := netns.Temporary(func() (err error) {
		err = exec.Command("ip", "link", "set", "lo", "up").Run()
		for _, addr := range inner {
			err = errors.Join(err, exec.Command("ip", "addr", "add", addr.String(), "dev", "lo", "nodad").Run())
		}
		if err == nil {
			ns, err = os.Open("/proc/thread-self/ns/net")
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ns.Close() })
	return ns
}

// testNode is a Carrier with one peer. It echoes what it reads from connections.
type testNode struct {
	*Carrier
	id, peer         overlay.NodeID
	relayed, removed atomic.Bool // the peer's state
	packets          chan string // as SENDER:TEXT
}

func startNode(t *testing.T, ns *os.File, id, peer overlay.NodeID) *testNode {
	n := &testNode{id: id, peer: peer, packets: make(chan string, 8)}
	n.Carrier = New(Config{
		Self: id,
		Namespace: func() (*os.File, error) {
			fd, err := unix.FcntlInt(ns.Fd(), unix.F_DUPFD_CLOEXEC, 0)
			return os.NewFile(uintptr(fd), ns.Name()), err
		},
		Receive: func(from overlay.NodeID, packet []byte) { n.packets <- string(from) + ":" + string(packet) },
		Accept: func(_ Port, conn net.Conn) {
			defer conn.Close()
			_, _ = io.Copy(conn, conn)
		},
		Log: slog.New(slog.DiscardHandler),
	})

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		n.Run(t.Context(), n)
	}()
	t.Cleanup(func() { <-stopped })
	return n
}

func (n *testNode) Inner() (netip.Addr, map[overlay.NodeID]netip.Addr) {
	if n.removed.Load() {
		return inner[n.id], nil
	}
	return inner[n.id], map[overlay.NodeID]netip.Addr{n.peer: inner[n.peer]}
}

func (n *testNode) IsDirect(overlay.NodeID) bool { return !n.relayed.Load() }

func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(testenv.Timeout); !holds(); <-tick.C {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func startPair(t *testing.T, ns *os.File) (a, b *testNode) {
	a, b = startNode(t, ns, "a", "b"), startNode(t, ns, "b", "a")
	await(t, "the nodes reach each other", func() bool { return a.Reaches("b") && b.Reaches("a") })
	return a, b
}

func TestOnlyPeersAreHeard(t *testing.T) {
	t.Parallel()
	ns := newNamespace(t)
	stranger := startNode(t, ns, "c", "b")
	a, b := startPair(t, ns)
	await(t, "the stranger can send", func() bool {
		_, _, err := stranger.tunnelTo("b")
		return err == nil
	})

	stranger.Send("b", []byte("first"))
	a.Send("b", []byte("second"))
	await(t, "a packet arrives", func() bool { return len(b.packets) > 0 })
	if got := <-b.packets; got != "a:second" {
		t.Errorf("got the packet %q, want only that of the peer", got)
	}

	a.relayed.Store(true)
	if a.Reaches("b") {
		t.Error("a tunnel through a relay counts as direct")
	}
}

func TestConnectionsEndWithTheirTunnel(t *testing.T) {
	t.Parallel()
	a, _ := startPair(t, newNamespace(t))
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
	defer cancel()
	conn, err := a.Dial(ctx, "b", Control)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testenv.Timeout))

	echo := make([]byte, 1)
	_, _ = conn.Write([]byte("x")) // the read fails too
	if _, err := conn.Read(echo); err != nil || string(echo) != "x" {
		t.Fatalf("got the echo %q, %v", echo, err)
	}

	a.removed.Store(true)
	if _, err := conn.Read(echo); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after the peer's removal, a read returns %v", err)
	}
	if _, err := a.Dial(ctx, "b", Control); !errors.Is(err, errClosed) {
		t.Errorf("after the peer's removal, Dial returns %v", err)
	}
}
