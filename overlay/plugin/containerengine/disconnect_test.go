package containerengine

import (
	"net"
	"path/filepath"
	"testing"
	"time"
)

// An engine that stops during a request is not reported as a problem, but one that always
// disconnects is.
func TestEngineDisconnects(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "docker.sock")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := l.SetDeadline(time.Now().Add(callTimeout)); err != nil {
		t.Fatal(err)
	}
	f := follow(t, socket, &fakeNode{})
	for times, want := range []int{0, 0, 1} {
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if got := f.Problems(); len(got) != want {
			t.Errorf("after %d disconnects: got problems %q, want %d", times, got, want)
		}
		c.Close()
	}
}
