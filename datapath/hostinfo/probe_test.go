package hostinfo

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// dualStackListener does not use package net, whose choice depends on the first namespace that it has seen.
func dualStackListener(port int) (io.Closer, error) {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "listener"), errors.Join(unix.Bind(fd, &unix.SockaddrInet6{Port: port}), unix.Listen(fd, 1))
}

func TestListenersServeTheirFamily(t *testing.T) {
	testenv.NeedRoot(t)
	for _, tt := range []struct {
		networks   []string // Go sets IPV6_V6ONLY for "tcp6" and "udp6"
		has4, has6 bool
	}{
		{[]string{"tcp4"}, true, false},
		{[]string{"tcp6"}, false, true},
		{[]string{"tcp"}, true, true},
		{[]string{"tcp4", "tcp6"}, true, true},
		{[]string{"udp4"}, true, false},
		{[]string{"udp6"}, false, true},
	} {
		err := netns.Temporary(func() (err error) {
			proto := tt.networks[0][:3]
			for _, network := range tt.networks {
				var socket io.Closer
				if network == "tcp" {
					socket, err = dualStackListener(80)
				} else if proto == "tcp" {
					socket, err = net.Listen(network, ":80")
				} else {
					socket, err = net.ListenPacket(network, ":80")
				}
				if err != nil {
					return err
				}
				defer socket.Close()
			}

			for addr, want := range map[string]bool{"10.0.0.9": tt.has4, "fd00::9": tt.has6} {
				if got := listensAt(datapath.Port{Proto: proto, Port: 80, At: netip.MustParseAddr(addr)}); got != want {
					t.Errorf("%v at %s: got %v", tt.networks, addr, got)
				}
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
