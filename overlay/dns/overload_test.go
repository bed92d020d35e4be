package dns

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// The upstream answers only once it has all queries, so they are all in flight together.
func TestParallelLookups(t *testing.T) {
	for _, network := range []string{"udp", "tcp"} {
		const lookups = 600
		arrived, all := make(chan struct{}, 4*lookups), make(chan struct{})
		ts := newTestServer(t, func(w msg.ResponseWriter, q *msg.Msg) {
			arrived <- struct{}{}
			<-all
			answerWith("192.0.2.1")(w, q)
		})

		var clients sync.WaitGroup
		for i := range lookups {
			clients.Go(func() {
				ts.expect("127.0.0.11", network, fmt.Sprintf("n%d.example.com.", i), "NOERROR A 192.0.2.1")
				arrived <- struct{}{} // a refused query must not block the test
			})
			<-arrived // the test's sockets have small buffers
		}
		close(all)
		clients.Wait()
	}
}

// A reply still counts when the query has been sent again.
func TestSlowUpstream(t *testing.T) {
	var queries atomic.Int32
	repeated := make(chan struct{})
	ts := newTestServer(t, func(w msg.ResponseWriter, q *msg.Msg) {
		if q.Question[0].Qtype != msg.TypeA {
			return
		}
		switch queries.Add(1) {
		case 1:
			<-repeated
			answerWith("192.0.2.1")(w, q)
		case 2:
			close(repeated)
		}
	})
	ts.expect("127.0.0.11", "udp", "example.com.", "NOERROR A 192.0.2.1")
}

type silentUpstream struct{ Chained }

func (silentUpstream) Forward(ctx context.Context, _ []byte, _ *msg.Msg) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// replyCodes is a PacketConn that counts the replies by their code.
type replyCodes struct {
	PacketConn
	count map[int]int
}

func (c replyCodes) WriteToUDPAddrPort(b []byte, _ netip.AddrPort) (int, error) {
	c.count[rcodeOf(b)]++
	return len(b), nil
}

func TestExcessQueriesFailAtOnce(t *testing.T) {
	for _, tc := range []struct {
		limit   limit
		name    string
		allowed int
	}{{limitForwards, "example.com.", min(forwardQuota.workload, forwardQuota.shared())}, {limitRate, "two.", burst}} {
		ts := newTestServer(t)
		s := NewServer(silentUpstream{}, &Counts{}, slog.New(slog.NewTextHandler(ts, nil)))
		conn, now := replyCodes{count: map[int]int{}}, time.Now()
		raw, _ := new(msg.Msg).SetQuestion(tc.name, msg.TypeA).Pack()
		send := func(ip string) { s.handlePacket(ts.clientAt(ip), conn, raw, netip.AddrPort{}, now, false) }

		const excess = 5
		for range tc.allowed + excess {
			send("127.0.0.11")
		}
		send("127.0.0.12") // is not affected
		s.Close()

		if failed, counted := conn.count[msg.RcodeServerFailure], s.counts.Stats().Dropped; failed != excess || counted != excess {
			t.Errorf("%s: %d queries failed and %d were counted, want %d", tc.limit, failed, counted, excess)
		}
		if want := fmt.Sprintf("workload=one limit=%q", tc.limit); strings.Count(ts.logged(), want) != 1 {
			t.Errorf("the log does not have %s once: %s", want, ts.logged())
		}
	}
}

func (ts *testServer) clientAt(ip string) *zone.Client {
	return ts.server.client(blue, netip.MustParseAddr(ip))
}

func TestBusyWorkloadsLeaveAReserve(t *testing.T) {
	q, total := quota{workload: 2048, node: 8192}, 0
	for workload := range 1000 {
		own := 0
		for ; q.admits(own, total); own++ {
			total++
		}
		if workload < 50 && own < modestUse {
			t.Fatalf("after %d busy workloads, the next gets %d slots", workload, own)
		}
	}
	if total != q.node {
		t.Errorf("%d slots are in use, want %d", total, q.node)
	}
}

func TestSocketOverflowIsNoticed(t *testing.T) {
	p, tcp := listen(t, "127.0.0.1", 0)
	defer p.Close()
	defer tcp.Close()
	c := p.(*net.UDPConn)
	_ = c.SetReadBuffer(1)
	q := newQueue(c)

	for range 100 {
		_, _ = c.WriteTo([]byte("query"), c.LocalAddr())
	}
	if lost := q.takeLost(); lost == 0 || lost >= 100 {
		t.Errorf("%d of 100 datagrams are reported as lost, want most", lost)
	}
}
