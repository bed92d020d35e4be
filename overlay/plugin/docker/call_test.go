package docker

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// A resource that a plugin creates after the caller has timed out or canceled is removed again.
func TestLateResponsesAreUndone(t *testing.T) {
	e := Endpoint{ID: "e1", MAC: overlay.MAC{2, 0, 0, 0, 0, 1}}
	for _, tt := range []struct {
		slow, answer string
		do           func(context.Context, *Plugin) error
		undone       []string
	}{
		{
			"NetworkDriver.CreateNetwork", `{}`, func(ctx context.Context, p *Plugin) error { return p.CreateNetwork(ctx, overlay.Network{ID: "n1"}) },
			[]string{`NetworkDriver.DeleteNetwork {"NetworkID":"n1"}`},
		},
		{
			"NetworkDriver.CreateEndpoint", `{}`, func(ctx context.Context, p *Plugin) error { _, err := p.Join(ctx, "n1", e); return err },
			[]string{"NetworkDriver.DeleteEndpoint"},
		},
		{
			"NetworkDriver.Join", `{}`, func(ctx context.Context, p *Plugin) error { _, err := p.Join(ctx, "n1", e); return err },
			[]string{"NetworkDriver.Leave", "NetworkDriver.DeleteEndpoint"},
		},
		{
			"IpamDriver.RequestPool", `{"PoolID":"p1","Pool":"10.1.0.0/24"}`, func(_ context.Context, p *Plugin) error {
				_, _, err := p.RequestPool(overlay.Subnet{}, true, nil)
				return err
			},
			[]string{`IpamDriver.ReleasePool {"PoolID":"p1"}`},
		},
		{
			"IpamDriver.RequestAddress", `{"Address":"10.1.0.7/24"}`, func(_ context.Context, p *Plugin) error {
				_, err := p.RequestAddress("p1", netip.Addr{}, overlay.MAC{})
				return err
			},
			[]string{`IpamDriver.ReleaseAddress {"PoolID":"p1","Address":"10.1.0.7","Options":null}`},
		},
	} {
		for _, leaves := range []bool{false, true} {
			if leaves && strings.HasPrefix(tt.slow, "Ipam") {
				continue // IPAM calls cannot be canceled
			}
			t.Run(fmt.Sprintf("%s, canceled: %v", tt.slow, leaves), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ctx, leave := context.WithCancel(t.Context())
					defer leave()
					goOn, after := make(chan struct{}), make(chan string, 10)
					p := piped(t, func(w http.ResponseWriter, r *http.Request) {
						method := strings.TrimPrefix(r.URL.Path, "/")
						if method == tt.slow {
							if leaves {
								leave()
							}
							<-goOn
							fmt.Fprint(w, tt.answer)
							return
						}
						body, _ := io.ReadAll(r.Body)
						fmt.Fprint(w, "{}")
						select {
						case <-goOn:
							after <- strings.TrimSpace(method + " " + string(body))
						default:
						}
					})
					begin := time.Now()
					err := tt.do(ctx, p)
					if took := time.Since(begin); overlay.KindOf(err) != overlay.Unavailable || !leaves && took != callTimeout || leaves && took > 0 {
						t.Errorf("after %s: %v", took, err)
					}
					close(goOn)
					for _, want := range tt.undone {
						if got := <-after; !strings.HasPrefix(got, want) {
							t.Errorf("got cleanup call %s, want %s", got, want)
						}
					}
				})
			})
		}
	}
}

// piped returns a plugin served over in-memory pipes, for use in a synctest bubble.
func piped(t *testing.T, answer http.HandlerFunc) *Plugin {
	t.Helper()
	p, err := newPlugin("slow", "http://slow", nil)
	if err != nil {
		t.Fatal(err)
	}
	p.breaker = &circuitBreaker{since: map[string]time.Time{}}
	l := pipes{make(chan net.Conn), make(chan struct{})}
	p.http.Transport = &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		l.conns <- far
		return near, nil
	}}
	s := &http.Server{Handler: answer}
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { s.Close() })
	return p
}

// pipes is a listener that accepts the connections sent on conns.
type pipes struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l pipes) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l pipes) Close() error   { close(l.closed); return nil }
func (l pipes) Addr() net.Addr { return &net.UnixAddr{Name: "slow.sock", Net: "unix"} }
