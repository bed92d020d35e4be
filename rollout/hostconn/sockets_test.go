//go:build linux

package hostconn

import (
	"net"
	"slices"
	"strings"
	"testing"
)

func TestListenersOfThisProcess(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	got := strings.Fields(listenersOf("0"))
	if !slices.Contains(got, listener.Addr().String()) || slices.Contains(got, client.LocalAddr().String()) {
		t.Errorf("got %q, want %s without %s", got, listener.Addr(), client.LocalAddr())
	}
	if got := parseListeners("0: 01:x 0:0 0A\n0: 0100007F 0:0 0A\nsl\n"); got != nil {
		t.Errorf("got %q from invalid lines", got)
	}
}
