package handshake

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// server counts the handshakes that have left the queue, and holds them until finish is closed.
type server struct {
	*Queue
	admitted atomic.Int32
	finish   chan struct{}
	running  sync.WaitGroup
}

func newServer() *server {
	s := &server{finish: make(chan struct{})}
	s.Queue = NewQueue(&tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		s.admitted.Add(1)
		<-s.finish
		return nil, errors.New("rejected")
	}}, "raft")
	return s
}

// helloOnly is a client's connection on which it never reads the server's response.
type helloOnly struct{ net.Conn }

func (helloOnly) Read([]byte) (int, error) { return 0, io.EOF }

// connect starts a handshake, and returns once it is blocked.
func (s *server) connect(ctx context.Context, alpn string) {
	client, accepted := net.Pipe()
	s.running.Go(func() { _, _ = s.Accept(ctx, accepted) })
	_ = tls.Client(helloOnly{client}, &tls.Config{ServerName: "server", NextProtos: []string{alpn}}).Handshake()
	synctest.Wait()
}

func TestQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		ctx, cancel := context.WithCancel(t.Context())
		defer s.running.Wait()
		defer cancel()
		slots := cap(s.slots)
		check := func(when string, want int) {
			t.Helper()
			synctest.Wait()
			if got := int(s.admitted.Load()); got != want {
				t.Errorf("%s: %d handshakes were admitted, want %d", when, got, want)
			}
		}
		for range slots + 5 {
			s.connect(ctx, "api")
		}
		check("under load", slots)
		s.connect(ctx, "raft")
		check("after an urgent one", slots+1)
		expired, expire := context.WithCancel(ctx)
		s.connect(expired, "api")
		expire()
		check("after one has timed out", slots+1)
		close(s.finish)
		check("while no client reads its response", slots+6)
		if len(s.slots) != 0 {
			t.Errorf("%d slots are still taken", len(s.slots))
		}
	})
}
