//go:build linux

package services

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

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/internal/testenv"
)

// A UDP flow moves to another backend before its own is removed, so none of its datagrams is lost.
func TestDetachLosesNoDatagram(t *testing.T) {
	harness.Parallel(t)
	env := harness.StartIngressCluster(t, "")
	m, a, b := env.Host(1), env.Host(2), env.Host(3)
	env.Heddle(m, "network", "create", "net", "--ipv6")
	env.Heddle(m, "service", "create", "shop", "--network", "net", "--publish", "8080:80/udp")
	env.Heddle(a, "attach", "near", "--network", "net")
	env.Heddle(b, "attach", "far", "--network", "net")
	old := startCollector(env, a, "old")

	var flows []harness.ConnSpec
	for _, vip := range env.InspectService(m, "net/shop").VIPs {
		to := netip.AddrPortFrom(vip, 80)
		flows = append(flows,
			harness.ConnSpec{NS: harness.NetnsPath(a, "near"), Proto: "udp", To: to}, harness.ConnSpec{NS: harness.NetnsPath(b, "far"), Proto: "udp", To: to})
	}
	for _, h := range env.Nodes() {
		flows = append(flows, env.ClientConn("udp", h.Addr(), 8080), env.ClientConn("udp", h.Addr6(), 8080))
	}
	conns := make([]net.Conn, len(flows))
	for i, flow := range flows {
		env.WaitFor(testenv.Timeout, flow.String(), func(context.Context) error {
			conn, err := flow.Dial()
			if err != nil {
				return err
			}
			t.Cleanup(func() { conn.Close() })
			conns[i] = conn
			_, _, err = harness.RequestOn(conn)
			return err
		})
	}
	successor := startCollector(env, m, "new")
	for _, h := range env.Nodes() {
		env.AwaitBackendState(h, "shop", "n1", "new", "used", "")
	}

	stop := streamDatagrams(conns)
	_, err := env.Do(t.Context(), a, "detach", "old")
	sent := stop()
	env.Must(err)

	env.WaitFor(testenv.Timeout, "every datagram arrives", func(context.Context) error {
		for i, flow := range flows {
			before, after := old[i].Load(), successor[i].Load()
			if before == 0 || after == 0 || before+after != sent {
				return fmt.Errorf("%s from %s: sent %d datagrams; the old backend got %d, and the new one %d", flow, flow.NS, sent, before, after)
			}
		}
		return nil
	})
}

// datagramCounts counts the datagrams of streamDatagrams, by the index of their connection.
type datagramCounts [16]atomic.Int64

// startCollector attaches a backend that counts the datagrams of streamDatagrams, and answers all others.
func startCollector(env harness.IngressEnv, h *lab.Host, name string) *datagramCounts {
	env.T.Helper()
	env.Heddle(h, "attach", name, "--network", "net", "--service", "shop")

	var conn *net.UDPConn
	env.Must(lab.InNetNS(harness.NetnsPath(h, name), func() (err error) {
		conn, err = net.ListenUDP("udp", &net.UDPAddr{Port: 80})
		return err
	}))
	env.T.Cleanup(func() { conn.Close() })

	raw, err := conn.SyscallConn()
	env.Must(err)
	env.Must(raw.Control(func(fd uintptr) { // a busy machine must not overflow the socket
		err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 8<<20)
	}))
	env.Must(err)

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
