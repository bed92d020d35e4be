//go:build linux

package tcpconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/internal/testenv"
)

// A lost SYN does not delay a connection until the kernel retransmits it a second later. The test
// relies on a listener dropping SYNs while its queue is full. It then drops the retransmissions of
// the first attempt too, so only an additional attempt can succeed.
func TestConnectRetriesLostSYN(t *testing.T) {
	if Stagger >= time.Second {
		t.Errorf("Stagger is %s, so the kernel retransmits first", Stagger)
	}
	testenv.NeedNetworkNamespaces(t) // on recent kernels, a filter on a TCP socket takes CAP_NET_ADMIN
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	if err := unix.Listen(fd, 0); err != nil { // a backlog of one connection
		t.Fatal(err)
	}
	sa, err := unix.Getsockname(fd)
	if err != nil {
		t.Fatal(err)
	}
	port := uint16(sa.(*unix.SockaddrInet4).Port)
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), port).String()
	first, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()

	ctx, stop := context.WithTimeout(t.Context(), 20*time.Second)
	defer stop()
	connected := make(chan error, 1)
	go func() {
		c, err := Connect(ctx, addr)
		if err == nil {
			c.Close()
		}
		connected <- err
	}()
	dropFrom(t, fd, awaitAttempt(ctx, t, port))

	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if c, err := Connect(short, addr); err == nil {
		c.Close()
		t.Fatal("the listener queued more than one connection")
	}
	conn, _, err := unix.Accept(fd)
	if err != nil {
		t.Fatal(err)
	}
	unix.Close(conn)
	if err := <-connected; err != nil {
		t.Errorf("no additional attempt succeeded: %v", err)
	}
}

// awaitAttempt waits for a socket in state SYN-SENT to a loopback port, and returns its source port.
func awaitAttempt(ctx context.Context, t *testing.T, to uint16) uint32 {
	t.Helper()
	synSent := regexp.MustCompile(fmt.Sprintf(`:([0-9A-F]{4}) (?:0100007F|7F000001):%04X 02 `, to))
	for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		sockets, err := os.ReadFile("/proc/net/tcp")
		if err != nil {
			t.Fatal(err)
		}
		if m := synSent.FindSubmatch(sockets); m != nil {
			from, _ := strconv.ParseUint(string(m[1]), 16, 16) // the pattern admits only valid numbers
			return uint32(from)
		}
	}
	t.Fatal("timed out waiting for a connection attempt")
	return 0
}

// dropFrom makes a listening socket drop all segments from a source port.
func dropFrom(t *testing.T, fd int, port uint32) {
	t.Helper()
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS}, // the source port starts the TCP header
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: port, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1 << 16},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &program); err != nil {
		t.Fatal(err)
	}
}

// A refused connection fails immediately.
func TestConnectRefused(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	if _, err := Connect(t.Context(), l.Addr().String()); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want connection refused", err)
	}
}
