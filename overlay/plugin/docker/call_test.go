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
		for _, canceled := range []bool{false, true} {
			if canceled && strings.HasPrefix(tt.slow, "Ipam") {
				continue // IPAM calls cannot be canceled
			}
			t.Run(fmt.Sprintf("%s, canceled: %v", tt.slow, canceled), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					proceed, cleanupCalls := make(chan struct{}), make(chan string, 10)
					p := newPipePlugin(t, func(w http.ResponseWriter, r *http.Request) {
						method := strings.TrimPrefix(r.URL.Path, "/")
						if method == tt.slow {
							if canceled {
								cancel()
							}
							<-proceed
							fmt.Fprint(w, tt.answer)
							return
						}
						body, _ := io.ReadAll(r.Body)
						fmt.Fprint(w, "{}")
						select {
						case <-proceed:
							cleanupCalls <- strings.TrimSpace(method + " " + string(body))
						default:
						}
					})
					begin := time.Now()
					err := tt.do(ctx, p)
					if took := time.Since(begin); overlay.KindOf(err) != overlay.Unavailable || !canceled && took != callTimeout || canceled && took > 0 {
						t.Errorf("after %s: %v", took, err)
					}
					close(proceed)
					for _, want := range tt.undone {
						if got := <-cleanupCalls; !strings.HasPrefix(got, want) {
							t.Errorf("got cleanup call %s, want %s", got, want)
						}
					}
				})
			})
		}
	}
}

// newPipePlugin returns a plugin served over in-memory pipes, for use in a synctest bubble.
func newPipePlugin(t *testing.T, answer http.HandlerFunc) *Plugin {
	t.Helper()
	p, err := newPlugin("slow", "http://slow", nil)
	if err != nil {
		t.Fatal(err)
	}
	p.breaker = &circuitBreaker{timedOutAt: map[string]time.Time{}}
	l := pipeListener{make(chan net.Conn), make(chan struct{})}
	p.http.Transport = &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		l.conns <- server
		return client, nil
	}}
	s := &http.Server{Handler: answer}
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { s.Close() })
	return p
}

// pipeListener is a listener that accepts the connections sent on conns.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l pipeListener) Close() error   { close(l.closed); return nil }
func (l pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "slow.sock", Net: "unix"} }
