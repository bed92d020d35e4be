package dns

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/services/health"
)

const (
	memberAddr, peerAddr = "10.1.0.2", "10.1.0.9"
	holdLimit            = 700 * time.Millisecond
)

// holdTest is a server with one starting container, whose alias is db. It implements zone.Start.
type holdTest struct {
	t        *testing.T
	server   *Server
	member   zone.Endpoint
	network  zone.Network
	deadline atomic.Pointer[time.Time]

	mu   sync.Mutex
	next chan struct{}
}

func (h *holdTest) Deadline(asked time.Time) time.Time {
	h.deadline.CompareAndSwap(nil, new(asked.Add(holdLimit)))
	return *h.deadline.Load()
}

func (h *holdTest) NextTable() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.next
}

// update applies a change, and gives the server a new table.
func (h *holdTest) update(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
	h.server.SetTable(new(zone.Table).Next(zone.Input{Self: "a1", Networks: []zone.Network{h.network}, Local: []zone.Endpoint{h.member}}))
	close(h.next)
	h.next = make(chan struct{})
}

func (h *holdTest) describe() {
	h.member.Workload, h.member.Aliases = "member", []string{"db"}
}

func (h *holdTest) addPeer() {
	h.network.Claims = []*overlay.Claim{{Record: overlay.Record{
		Endpoint: "2", Owner: "b2", Workload: "far", IPs: ips(peerAddr, "fd00::9"), Names: []string{"db"},
	}}}
}

func (h *holdTest) confirm() {
	h.describe()
	h.member.Health, h.member.Start, h.member.AwaitsPeers = "", nil, false
}

// dialDocker returns a connection to a resolver that knows only the container's alias.
func dialDocker(context.Context, string, netip.AddrPort) (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		var q msg.Msg
		buf := make([]byte, maxQuerySize)
		if n, _ := server.Read(buf); q.Unpack(buf[:n]) != nil {
			return
		}
		r := new(msg.Msg).SetReply(&q)
		if question := q.Question[0]; question.Name == "db." || question.Name == "db.blue." {
			r.Answer = appendAddrs(nil, question.Name, question.Qtype, ips(memberAddr))
		}
		raw, _ := r.Pack()
		_, _ = server.Write(raw)
	}()
	return client, nil
}

// testHold runs f for a Docker container that has yet to get its names, or for one that asks its gateway.
func testHold(t *testing.T, isDocker bool, f func(*holdTest)) {
	synctest.Test(t, func(t *testing.T) {
		h := &holdTest{t: t, next: make(chan struct{}), network: networkOf(blue, "blue", "10.1.0.0/24", true)}
		h.member = localEndpoint("1", blue, "docker-0123456789ab", memberAddr)
		h.member.Health, h.member.Start, h.member.AwaitsPeers = health.ContainerUnknown, h, true

		var ns datapath.NS
		if isDocker {
			ns, h.member.EngineOwned = h.member.Namespace, true
		} else {
			h.describe()
		}
		h.server = NewServerInside(ns, &Servers{}, &Counts{}, slog.New(slog.DiscardHandler))
		defer h.server.Close()
		if isDocker {
			h.server.WithEngine(&Engine{
				Dial:        dialDocker,
				Servers:     func() []netip.AddrPort { return []netip.AddrPort{{}} },
				Interfaces:  func() [][]netip.Prefix { return [][]netip.Prefix{{netip.MustParsePrefix(memberAddr + "/24")}} },
				HostChanged: time.Now,
			})
		}
		h.update(func() {})
		f(h)
	})
}

func testHolds(t *testing.T, f func(*holdTest)) {
	t.Run("Docker", func(t *testing.T) { testHold(t, true, f) })
	t.Run("gateway", func(t *testing.T) { testHold(t, false, f) })
}

// replyConn is a UDP socket that passes on the replies.
type replyConn struct {
	PacketConn
	replies chan []byte
}

func (c replyConn) WriteToUDPAddrPort(b []byte, _ netip.AddrPort) (int, error) {
	c.replies <- b
	return len(b), nil
}

// send passes a UDP query to the server as its reader does, and returns a function that checks the reply.
func (h *holdTest) send(name string, qtype uint16) (check func(want string, after time.Duration)) {
	raw, _ := new(msg.Msg).SetQuestion(name, qtype).Pack()
	from, conn, begin := netip.MustParseAddr(memberAddr), replyConn{replies: make(chan []byte, 1)}, time.Now()
	h.server.handlePacket(h.server.client(blue, from), conn, raw, netip.AddrPortFrom(from, 1), begin, false)

	return func(want string, after time.Duration) {
		h.t.Helper()
		got := summarize(h.t, <-conn.replies, replied)
		if took := time.Since(begin); !strings.HasPrefix(got, want) || took != after {
			h.t.Errorf("%s: got %q after %v, want %q after %v", name, got, took, want, after)
		}
	}
}

func TestOwnAliasIsHeldUntilPeersKnowIt(t *testing.T) {
	const step, both = 100 * time.Millisecond, "NOERROR A " + memberAddr + " A " + peerAddr
	testHolds(t, func(h *holdTest) {
		time.AfterFunc(step, func() { h.update(h.describe) })
		time.AfterFunc(2*step, func() { h.update(h.addPeer) })
		time.AfterFunc(3*step, func() { h.update(h.confirm) })

		var checks []func(string, time.Duration)
		for _, name := range []string{"db.", "DB.blue.", "db.heddle.internal.", "db.blue.heddle.internal."} {
			checks = append(checks, h.send(name, msg.TypeA))
		}
		checkIPv6 := h.send("db.", msg.TypeAAAA)
		h.send("other.", msg.TypeA)("NXDOMAIN", 0)
		h.send("db.", msg.TypeTXT)("N", 0)

		raw, _ := new(msg.Msg).SetQuestion("db.", msg.TypeA).Pack()
		if reply, _ := h.server.answerStreamQuery(blue, netip.MustParseAddr(memberAddr), raw); summarize(h.t, reply, replied) != both {
			h.t.Errorf("got %q over TCP, want %q", summarize(h.t, reply, replied), both)
		}
		for _, check := range checks {
			check(both, 3*step)
		}
		checkIPv6("NOERROR AAAA fd00::9", 3*step)
		h.send("db.", msg.TypeA)(both, 0)
	})
}

func TestHoldsShareOneLimit(t *testing.T) {
	testHolds(t, func(h *holdTest) {
		h.update(h.addPeer)
		h.send("far.", msg.TypeA)("NOERROR A "+peerAddr, 0)
		time.Sleep(holdLimit) // other names do not start the clock

		time.AfterFunc(holdLimit*3/4, func() { h.update(h.describe) })
		checkFirst := h.send("db.", msg.TypeA)
		time.Sleep(holdLimit / 2)
		h.send("db.", msg.TypeAAAA)("NOERROR", holdLimit/2)
		checkFirst("NOERROR", holdLimit)
		h.send("db.", msg.TypeA)("NOERROR", 0)
	})
}

// At boot, Docker's resolver is slow to confirm that a name is the container's own.
func TestHoldIncludesTheWaitForDocker(t *testing.T) {
	testHold(t, true, func(h *holdTest) {
		h.update(h.addPeer)
		ready := time.Now().Add(holdLimit / 2)
		h.server.engine.Dial = func(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error) {
			time.Sleep(time.Until(ready))
			return dialDocker(ctx, network, server)
		}
		h.send("db.", msg.TypeA)("NOERROR A "+memberAddr, holdLimit)
		h.send("db.", msg.TypeAAAA)("NOERROR", 0)
		h.send("db.blue.", msg.TypeA)("NOERROR", 0)
	})
}

func TestNothingIsHeldWithoutReachablePeers(t *testing.T) {
	testHolds(t, func(h *holdTest) {
		h.update(func() { h.member.AwaitsPeers = false })
		h.send("db.", msg.TypeA)("N", 0)
	})
}

func TestPossibleStandbyIsHeldUntilItHasLabels(t *testing.T) {
	const delay = 123 * time.Millisecond
	testHold(t, true, func(h *holdTest) {
		h.update(func() { h.addPeer(); h.member.AwaitsPeers = false })
		time.AfterFunc(delay, func() {
			h.update(func() { h.describe(); h.member.Labels = map[string]string{health.LabelLifecycle: "strict"} })
		})
		h.send("db.", msg.TypeA)("NOERROR A "+peerAddr, delay)
	})
}
