package main

import (
	"bytes"
	"net"
	"path/filepath"
	"testing"
)

// completeSilently runs a completion against a socket and checks that it offers and prints nothing.
func completeSilently(t testing.TB, socket string) {
	t.Helper()
	var out, errs bytes.Buffer
	c := &cli{out: &out, err: &errs, env: func(k string) string {
		return map[string]string{"HEDDLE_SOCKET": socket}[k]
	}}
	if code := c.run(t.Context(), []string{"__completeNoDesc", "network", "rm", ""}); code != 0 || out.String() != ":4\n" {
		t.Fatalf("%s: exit %d with %q and %q, want no completions", socket, code, &out, &errs)
	}
}

// hungSocket returns a socket that never accepts a connection.
func hungSocket(t testing.TB) string {
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

func TestCompletionWithoutDaemon(t *testing.T) {
	completeSilently(t, filepath.Join(t.TempDir(), "missing"))
	completeSilently(t, hungSocket(t))
}

// The target is 50 ms, including the start of the process.
func BenchmarkCompletionHungDaemon(b *testing.B) {
	socket := hungSocket(b)
	for b.Loop() {
		completeSilently(b, socket)
	}
}
