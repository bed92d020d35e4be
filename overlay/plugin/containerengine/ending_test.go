package containerengine

import (
	"net"
	"path/filepath"
	"testing"
	"time"
)

// An engine that ends while it is asked is no problem. One that hangs up each time is.
func TestEngineHangsUp(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "docker.sock")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := l.SetDeadline(time.Now().Add(callTime)); err != nil {
		t.Fatal(err)
	}
	f := follow(t, socket, &heddle{})
	for times, want := range []int{0, 0, 1} {
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if got := f.Problems(); len(got) != want {
			t.Errorf("after it hung up %d times: problems %q, want %d", times, got, want)
		}
		c.Close()
	}
}
