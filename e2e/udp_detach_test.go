//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A UDP flow moves to another backend before its own is removed, so none of its datagrams is lost.
func TestDetachLosesNoDatagram(t *testing.T) {
	t.Parallel()
	env := startIngressCluster(t, "")
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.heddle(m, "network", "create", "net", "--ipv6")
	env.heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80/udp")
	env.heddle(a, "attach", "near", "--network", "net")
	env.heddle(b, "attach", "far", "--network", "net")
	old := env.startCollector(a, "old")

	var flows []connSpec
	for _, vip := range env.inspectService(m, "net/shop").VIPs {
		to := netip.AddrPortFrom(vip, 80)
		flows = append(flows,
			connSpec{ns: netnsPath(a, "near"), proto: "udp", to: to}, connSpec{ns: netnsPath(b, "far"), proto: "udp", to: to})
	}
	for _, h := range env.nodes() {
		flows = append(flows, env.clientConn("udp", h.Addr(), 8080), env.clientConn("udp", h.Addr6(), 8080))
	}
	conns := make([]net.Conn, len(flows))
	for i, flow := range flows {
		env.waitFor(testenv.Timeout, flow.String(), func(context.Context) error {
			conn, err := flow.dial()
			if err != nil {
				return err
			}
			t.Cleanup(func() { conn.Close() })
			conns[i] = conn
			_, _, err = requestOn(conn)
			return err
		})
	}
	successor := env.startCollector(m, "new")
	for _, h := range env.nodes() {
		env.awaitBackendState(h, "shop", "n1", "new", "used", "")
	}

	stop := streamDatagrams(conns)
	_, err := env.Do(t.Context(), a, "detach", "old")
	sent := stop()
	env.must(err)

	env.waitFor(testenv.Timeout, "every datagram arrives", func(context.Context) error {
		for i, flow := range flows {
			before, after := old[i].Load(), successor[i].Load()
			if before == 0 || after == 0 || before+after != sent {
				return fmt.Errorf("%s from %s: sent %d datagrams; the old backend got %d, and the new one %d", flow, flow.ns, sent, before, after)
			}
		}
		return nil
	})
}

// datagramCounts counts the datagrams of streamDatagrams, by the index of their connection.
type datagramCounts [16]atomic.Int64

// startCollector attaches a backend that counts the datagrams of streamDatagrams, and answers all others.
func (env ingressEnv) startCollector(h *lab.Host, name string) *datagramCounts {
	env.t.Helper()
	env.heddle(h, "attach", name, "--network", "net", "--service", "shop")

	var conn *net.UDPConn
	env.must(lab.InNetNS(netnsPath(h, name), func() (err error) {
		conn, err = net.ListenUDP("udp", &net.UDPAddr{Port: 80})
		return err
	}))
	env.t.Cleanup(func() { conn.Close() })

	raw, err := conn.SyscallConn()
	env.must(err)
	env.must(raw.Control(func(fd uintptr) { // a busy machine must not overflow the socket
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20)
	}))
	env.must(err)

	counts := new(datagramCounts)
	go func() {
		b := make([]byte, 1)
		for _, from, err := conn.ReadFrom(b); err == nil; _, from, err = conn.ReadFrom(b) {
			if int(b[0]) < len(counts) {
				counts[b[0]].Add(1)
			} else {
				_, _ = conn.WriteTo([]byte(name), from)
			}
		}
	}()
	return counts
}

// streamDatagrams sends each connection's index over it every millisecond. The returned function sends
// one last round, and returns the number of rounds.
func streamDatagrams(conns []net.Conn) (stop func() int64) {
	var rounds int64
	send := func() {
		for i, conn := range conns {
			_ = conn.SetDeadline(time.Time{})
			_, _ = conn.Write([]byte{byte(i)}) // an error counts as a loss
		}
		rounds++
	}
	send()

	done := make(chan struct{})
	var sender sync.WaitGroup
	sender.Go(func() {
		for tick := time.Tick(time.Millisecond); ; {
			select {
			case <-tick:
				send()
			case <-done:
				return
			}
		}
	})
	return func() int64 {
		close(done)
		sender.Wait()
		send()
		return rounds
	}
}
