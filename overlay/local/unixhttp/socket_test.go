//go:build linux

package unixhttp

import (
	"bufio"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// On an overloaded host, a minute can pass between a client's connection and its request.
func TestSlowClientIsNotTimedOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		l := oneConn{make(chan net.Conn, 1), make(chan struct{})}
		l.conns <- server
		srv := newServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }), slog.New(slog.DiscardHandler))
		go func() { _ = srv.Serve(l) }()
		defer srv.Close()
		time.Sleep(time.Minute)
		if _, err := fmt.Fprint(client, "GET / HTTP/1.1\r\nHost: heddle\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if r, err := http.ReadResponse(bufio.NewReader(client), nil); err != nil || r.StatusCode != http.StatusNoContent {
			t.Errorf("response = %v, %v", r, err)
		}
	})
}

// oneConn is a listener that accepts the connections sent on conns.
type oneConn struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l oneConn) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l oneConn) Close() error {
	close(l.closed)
	return nil
}

func (l oneConn) Addr() net.Addr { return &net.UnixAddr{Name: "heddle.sock", Net: "unix"} }
