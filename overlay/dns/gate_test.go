package dns

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// recordingGate makes a fixed decision, and records its other calls and the upstreams' queries.
type recordingGate struct {
	admission Admission
	err       error
	calls     []string
}

func (g *recordingGate) Admit(*zone.Client, string) Admission { return g.admission }

func (g *recordingGate) Refused(_ *zone.Client, name string) {
	g.calls = append(g.calls, "refused "+name)
}

func (g *recordingGate) Resolved(_ *zone.Client, name string, a Answer) error {
	g.calls = append(g.calls, fmt.Sprint(name, " ", a.Addrs, " ", a.Aliases))
	return g.err
}

// upstream returns a resolver that answers with a CNAME chain and an unrelated record.
func (g *recordingGate) upstream(t *testing.T, label string) Chained {
	c, tcp := listen(t, "127.0.0.1", 0)
	tcp.Close()
	started := make(chan struct{})
	server := &msg.Server{PacketConn: c, NotifyStartedFunc: func() { close(started) }, Handler: msg.HandlerFunc(func(w msg.ResponseWriter, q *msg.Msg) {
		r := new(msg.Msg).SetReply(q)
		for _, line := range []string{"CDN.test. 5 A 192.0.2.1", q.Question[0].Name + " 60 CNAME cdn.test.", "other.test. 5 A 192.0.2.66"} {
			rr, _ := msg.NewRR(line)
			r.Answer = append(r.Answer, rr)
		}
		_ = w.WriteMsg(r)
	})}
	go func() { _ = server.ActivateAndServe() }()
	<-started
	t.Cleanup(func() { _ = server.Shutdown() })
	return Chained{Addr: c.LocalAddr().(*net.UDPAddr).AddrPort(), Dial: func(ctx context.Context, network string, at netip.AddrPort) (net.Conn, error) {
		g.calls = append(g.calls, label)
		return new(net.Dialer).DialContext(ctx, network, at.String())
	}}
}

func TestGate(t *testing.T) {
	const answered = " map[192.0.2.1:5s] map[cdn.test:1m0s]"
	for _, c := range []struct {
		name, query string
		noPolicy    bool
		gate        recordingGate
		code        int
		calls       string
	}{
		{"no policy", "a.test.", true, recordingGate{admission: Refuse}, msg.RcodeSuccess, "docker"},
		{"refused", "A.test.", false, recordingGate{admission: Refuse}, msg.RcodeNameError, "refused a.test"},
		{"a container's name", "db.", false, recordingGate{admission: Refuse}, msg.RcodeSuccess, "docker; db" + answered},
		{"forwarded", "A.test.", false, recordingGate{admission: Forward}, msg.RcodeSuccess, "docker; a.test" + answered},
		{"from the host", "a.test.", false, recordingGate{admission: ForwardFromHost}, msg.RcodeSuccess, "host; a.test" + answered},
		{"not opened", "a.test.", false, recordingGate{admission: Forward, err: errors.New("full")}, msg.RcodeServerFailure, "docker; a.test" + answered},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := &c.gate
			s := NewServer(g.upstream(t, "docker"), &Counts{}, slog.New(slog.DiscardHandler)).WithGate(g, g.upstream(t, "host"))
			defer s.Close()
			n := networkOf(blue, "blue", "10.0.0.0/24", false)
			if !c.noPolicy {
				n.Policy = &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}
			}
			client := clientOf(zone.Input{Networks: []zone.Network{n}, Local: []zone.Endpoint{localEndpoint("1", blue, "one", "10.0.0.2")}}, blue, "10.0.0.2")
			raw, err := new(msg.Msg).SetQuestion(c.query, msg.TypeA).Pack()
			if err != nil {
				t.Fatal(err)
			}
			_, q, _ := answer(client, raw, true)
			code := int(s.forwardUnderPolicy(client, raw, q)[3] & 0xf)
			if calls := strings.Join(g.calls, "; "); code != c.code || calls != c.calls {
				t.Errorf("got code %d and calls %q, want %d and %q", code, calls, c.code, c.calls)
			}
		})
	}
}

// A reused reply opens its addresses again, and does not outlast the rule that allowed it.
func TestGateAppliesToRecentReplies(t *testing.T) {
	g := &recordingGate{admission: Forward}
	docker := g.upstream(t, "docker")
	docker.Recent = &Recent{Epoch: func() (Epoch, bool) { return Epoch{}, true }}
	s := NewServer(docker, &Counts{}, slog.New(slog.DiscardHandler)).WithGate(g, nil)
	defer s.Close()

	n := networkOf(blue, "blue", "10.0.0.0/24", false)
	n.Policy = &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}
	client := clientOf(zone.Input{Networks: []zone.Network{n}, Local: []zone.Endpoint{localEndpoint("1", blue, "one", "10.0.0.2")}}, blue, "10.0.0.2")
	raw, err := new(msg.Msg).SetQuestion("a.test.", msg.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	_, q, _ := answer(client, raw, true)

	s.forwardUnderPolicy(client, raw, q)
	for query, reply := range docker.Recent.replies {
		reply.expires = time.Now().Add(time.Hour)
		docker.Recent.replies[query] = reply
	}

	for admission, want := range map[Admission]string{Forward: "a.test map[192.0.2.1:5s] map[cdn.test:1m0s]", Refuse: "refused a.test"} {
		g.admission, g.calls = admission, nil
		s.forwardUnderPolicy(client, raw, q)
		if calls := strings.Join(g.calls, "; "); calls != want {
			t.Errorf("got the calls %q, want %q", calls, want)
		}
	}
}

// The gate is not consulted for a device, so it neither refuses, logs nor opens anything.
func TestDevicesBypassGate(t *testing.T) {
	g := &recordingGate{admission: Refuse}
	s := NewServer(g.upstream(t, "upstream"), &Counts{}, slog.New(slog.DiscardHandler)).WithGate(g, nil)
	defer s.Close()

	n := networkOf(blue, "blue", "10.0.0.0/24", false)
	n.Policy = &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}
	laptop := localEndpoint("1", blue, "laptop", "10.0.0.2")
	laptop.Device = true
	client := clientOf(zone.Input{Networks: []zone.Network{n}, Local: []zone.Endpoint{laptop}}, blue, "10.0.0.2")

	raw, err := new(msg.Msg).SetQuestion("a.test.", msg.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	_, q, _ := answer(client, raw, true)
	code := int(s.forwardUnderPolicy(client, raw, q)[3] & 0xf)
	if calls := strings.Join(g.calls, "; "); code != msg.RcodeSuccess || calls != "upstream" {
		t.Errorf("got code %d and calls %q, want an answer from the upstream and no other call", code, calls)
	}
}

// A container's server gets its tables late, from the goroutine that maintains the sockets.
func TestFirstPolicyGatesContainerAtOnce(t *testing.T) {
	container := localEndpoint("1", blue, "one", "10.0.0.2")
	tableWith := func(p *overlay.NetworkPolicy, local ...zone.Endpoint) *zone.Table {
		n := networkOf(blue, "blue", "10.0.0.0/24", false)
		n.Policy = p
		return new(zone.Table).Next(zone.Input{Networks: []zone.Network{n}, Local: local})
	}
	enforced := &overlay.NetworkPolicy{Mode: overlay.PolicyEnforce}

	for _, c := range []struct {
		name   string
		latest *zone.Table
		calls  string
	}{
		{"a new policy", tableWith(enforced, container), "docker; a.test map[192.0.2.1:5s] map[cdn.test:1m0s]"},
		{"a disconnected container", tableWith(enforced), "docker"},
	} {
		t.Run(c.name, func(t *testing.T) {
			g := &recordingGate{admission: Forward}
			s := NewServerInside(container.Namespace, g.upstream(t, "docker"), &Counts{}, slog.New(slog.DiscardHandler))
			defer s.Close()
			s.WithGate(g, nil).WithLatestTable(func() *zone.Table { return c.latest })
			s.SetTable(tableWith(nil, container))

			client := s.client(blue, netip.Addr{})
			if client == nil {
				t.Fatal("the server ignores the container")
			}
			raw, err := new(msg.Msg).SetQuestion("a.test.", msg.TypeA).Pack()
			if err != nil {
				t.Fatal(err)
			}
			_, q, _ := answer(client, raw, true)
			s.forwardUnderPolicy(client, raw, q)
			if calls := strings.Join(g.calls, "; "); calls != c.calls {
				t.Errorf("got the calls %q, want %q", calls, c.calls)
			}
		})
	}
}

func FuzzAnswerFor(f *testing.F) {
	f.Add("a. 1 CNAME b.\nb. 1 CNAME a.\nb. 1 AAAA ::ffff:10.0.0.1")
	f.Add("a. 1 A 192.0.2.1\nc. 1 A 192.0.2.2")
	f.Fuzz(func(t *testing.T, text string) {
		var records []msg.RR
		for line := range strings.Lines(text) {
			if strings.Contains(line, "$") { // directives such as $INCLUDE read files
				continue
			}
			if rr, err := msg.NewRR(line); err == nil && rr != nil {
				records = append(records, rr)
			}
		}
		a := answerFor("a", records)
		for ip := range a.Addrs {
			if ip.Is4In6() {
				t.Errorf("%s would bypass the check for private addresses", ip)
			}
		}
		if len(a.Addrs) > maxAddrs || len(a.Aliases) > maxAliases+1 {
			t.Errorf("unbounded answer %v", a)
		}
	})
}
