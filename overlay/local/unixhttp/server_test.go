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
	"testing/synctest"
	"time"
)

// In-flight requests get complete responses at shutdown. Later clients are refused before they send
// anything, so they can safely retry.
func TestShutdownCompletesResponses(t *testing.T) {
	path := filepath.Join(t.TempDir(), "plugin.sock")
	l, err := Listen(path, "")
	if err != nil {
		t.Fatal(err)
	}
	begun, resume := make(chan struct{}), make(chan struct{})
	ctx, stop := context.WithCancel(t.Context())
	h := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		close(begun)
		<-resume
		fmt.Fprint(w, "whole")
	})
	done := make(chan error, 1)
	go func() { done <- ServeGracefully(ctx, l, h, time.Minute, slog.New(slog.DiscardHandler)) }()
	client, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	post(t, client)
	<-begun
	stop()
	for !errors.Is(err, syscall.ECONNREFUSED) {
		var c net.Conn
		if c, err = net.Dial("unix", path); err == nil {
			c.Close()
		}
	}
	close(resume)
	expectLastResponse(t, client)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// A request that is still blocked after the grace period is canceled, and gets a complete response.
func TestShutdownCancelsBlockedRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		l := oneConn{make(chan net.Conn, 1), make(chan struct{})}
		l.conns <- server
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			stop()
			<-r.Context().Done()
			fmt.Fprint(w, "whole")
		})
		done := make(chan error, 1)
		go func() { done <- ServeGracefully(ctx, l, h, time.Second, slog.New(slog.DiscardHandler)) }()
		post(t, client)
		expectLastResponse(t, client)
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func post(t *testing.T, c net.Conn) {
	t.Helper()
	if _, err := fmt.Fprint(c, "POST / HTTP/1.1\r\nHost: heddle\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
}

// expectLastResponse reads a successful response that closes the connection.
func expectLastResponse(t *testing.T, c net.Conn) {
	t.Helper()
	if r, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || r.StatusCode != http.StatusOK || !r.Close {
		t.Errorf("response = %+v, %v", r, err)
	}
}
