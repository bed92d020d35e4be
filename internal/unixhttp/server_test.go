//go:build linux

package unixhttp

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// In-flight requests get complete responses at shutdown, even if they are blocked. Later clients
// are refused before they send anything, so they can safely retry.
func TestShutdownCompletesResponses(t *testing.T) {
	path := filepath.Join(t.TempDir(), "plugin.sock")
	l, err := Listen(path, "")
	if err != nil {
		t.Fatal(err)
	}
	begun, resume := make(chan struct{}), make(chan struct{})
	ctx, stop := context.WithCancel(t.Context())
	h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		begun <- struct{}{}
		if r.URL.Path == "/slow" {
			<-resume
		} else {
			<-r.Context().Done()
		}
		fmt.Fprint(w, "whole")
	})
	done := make(chan error, 1)
	go func() {
		done <- ServeGracefully(ctx, l, h, 100*time.Millisecond, slog.New(slog.DiscardHandler))
	}()
	conns := map[string]net.Conn{"/slow": nil, "/stuck": nil}
	for what := range conns {
		c, err := net.Dial("unix", path)
		if err == nil {
			_, err = fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: heddle\r\n\r\n", what)
		}
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns[what] = c
		<-begun
	}
	stop()
	for !errors.Is(err, syscall.ECONNREFUSED) {
		var c net.Conn
		if c, err = net.Dial("unix", path); err == nil {
			c.Close()
		}
	}
	close(resume)
	for what, c := range conns {
		if r, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || r.StatusCode != http.StatusOK || !r.Close {
			t.Errorf("response to %s = %+v, %v", what, r, err)
		}
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
}
