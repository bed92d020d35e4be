package kernel

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// acceptAndClose serves a TCP port without keeping any connection.
func acceptAndClose(t *testing.T, path, addr string) {
	l, err := inNetns(t, path, func() (net.Listener, error) { return net.Listen("tcp", addr) })
	must(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	}()
}

// connectDuring opens one connection after another while change runs, and fails the test if any is refused.
func connectDuring(t *testing.T, path string, to netip.AddrPort, change func()) {
	ctx, stop := context.WithCancel(t.Context())
	var opened, refused int
	done := make(chan error, 1)
	go func() {
		_, err := inNetns(t, path, func() (any, error) {
			for ctx.Err() == nil {
				switch err := connectOnce(to); {
				case err == nil:
					opened++
				case errors.Is(err, unix.ECONNREFUSED):
					refused++
				case !errors.Is(err, unix.ENOTCONN):
					return nil, err
				}
			}
			return nil, nil
		})
		done <- err
	}()

	defer func() {
		stop()
		if err := <-done; err != nil || refused > 0 || opened == 0 {
			t.Errorf("%d connections were refused, and %d opened: %v", refused, opened, err)
		}
	}()
	change()
}

// connectOnce sends one SYN. On one host, the reply has usually arrived when connect returns. If not, the
// error is ENOTCONN.
func connectOnce(to netip.AddrPort) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // no TIME_WAIT
	if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}); !errors.Is(err, unix.EINPROGRESS) {
		return err
	}
	if errno, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR); errno != 0 {
		return unix.Errno(errno)
	}
	_, err = unix.Getpeername(fd)
	return err
}

// A packet can meet one version of the ruleset in its first lookup, and the next version in its second.
//
//heddle:tier bulk
func TestChangingBackendsRefusesNoClient(t *testing.T) {
	n, client, w1, w2 := newPublishingNode(t)
	acceptAndClose(t, w1.Path, ":81")
	acceptAndClose(t, w2.Path, ":81")
	publish := func(backends []int) {
		n.publish(t, datapathtest.Published{Proto: "tcp", Port: 8080, Target: 81, Endpoints: backends})
	}

	versions := [][]int{{1, 2}, {1, 2, 1}, {2, 1}, {1}}
	publish(versions[0])
	connectDuring(t, client, netip.MustParseAddrPort("10.99.0.1:8080"), func() {
		for i := range 500 {
			publish(versions[i%len(versions)])
		}
	})
}
