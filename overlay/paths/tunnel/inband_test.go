//go:build linux

package tunnel

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

// inner has the nodes' addresses. The loopback interface of one namespace stands in for their tunnels.
var inner = map[overlay.NodeID]netip.Addr{
	"0a": overlay.InnerAddr("", "0a"), "0b": overlay.InnerAddr("", "0b"), "0c": overlay.InnerAddr("", "0c"),
}

func newNamespace(t *testing.T) (ns *os.File) {
	testenv.NeedNetworkNamespaces(t)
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

func (d *fakeDevice) OpenNamespace(datapath.NS) (*os.File, error) {
	fd, err := unix.FcntlInt(d.ns.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	return os.NewFile(uintptr(fd), d.ns.Name()), err
}

// testNode has one peer. It echoes what it reads from connections.
type testNode struct {
	*Tunnels
	packets chan string // as SENDER:TEXT
}

func startNode(t *testing.T, ns *os.File, id, peer overlay.NodeID) *testNode {
	n := &testNode{packets: make(chan string, 8)}
	n.Tunnels = New(Config{
		Host: Host{
			Kernel: &fakeDevice{ns: ns}, Sockets: LinuxSockets{}, Ports: [2]uint16{5379, 5381},
			Addrs: func() []netip.Addr { return nil },
		},
		Self:    id,
		Observe: func(overlay.NodeID, pair.Event) {},
		Receive: func(from overlay.NodeID, packet []byte) { n.packets <- string(from) + ":" + string(packet) },
		Accept: func(_ relay.Service, conn net.Conn) {
			defer conn.Close()
			_, _ = io.Copy(conn, conn)
		},
		Log: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(n.Close)

	err := netns.Do(ns, func() error {
		n.SetPeers([]overlay.NodeID{peer}, nil, map[overlay.NodeID]pair.Use{peer: {Indirect: true}})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	await(t, "the node listens", func() bool { return n.inband.Load() != nil })
	return n
}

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
	a, b = startNode(t, ns, "0a", "0b"), startNode(t, ns, "0b", "0a")
	a.Ping("0b")
	await(t, "the nodes reach each other", func() bool { return a.HasHeard("0b") && b.HasHeard("0a") })
	return a, b
}

func TestOnlyPeersAreHeard(t *testing.T) {
	t.Parallel()
	ns := newNamespace(t)
	stranger := startNode(t, ns, "0c", "0b")
	a, b := startPair(t, ns)

	stranger.Send("0b", []byte("first"))
	a.Send("0b", []byte("second"))
	await(t, "a packet arrives", func() bool { return len(b.packets) > 0 })
	if got := <-b.packets; got != "0a:second" {
		t.Errorf("got the packet %q, want only that of the peer", got)
	}
}

func TestConnectionsEndWithTheirTunnel(t *testing.T) {
	t.Parallel()
	a, _ := startPair(t, newNamespace(t))
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Timeout)
	defer cancel()
	conn, err := a.Dial(ctx, "0b", relay.Control)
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

	a.SetPeers(nil, nil, nil)
	if _, err := conn.Read(echo); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after the peer's removal, a read returns %v", err)
	}
	if _, err := a.Dial(ctx, "0b", relay.Control); !errors.Is(err, errClosed) {
		t.Errorf("after the peer's removal, Dial returns %v", err)
	}
}
