//go:build linux

package lab

import (
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// Tunnel connects two hosts through tun devices with the given name, as a user-space VPN does. The
// devices are up and have no addresses. They exist until remove is called.
func (l *Lab) Tunnel(name string, a, b *Host) (remove func(), err error) {
	near, err := a.openTun(name)
	if err != nil {
		return nil, err
	}
	far, err := b.openTun(name)
	if err != nil {
		near.Close()
		return nil, err
	}
	var pumps sync.WaitGroup
	pumps.Go(func() { pump(near, far) })
	pumps.Go(func() { pump(far, near) })
	return sync.OnceFunc(func() {
		near.Close()
		far.Close()
		pumps.Wait()
	}), nil
}

// pump copies packets until from is closed.
func pump(to io.Writer, from io.Reader) {
	for b := make([]byte, 1<<16); ; {
		n, err := from.Read(b)
		if err != nil {
			return
		}
		_, _ = to.Write(b[:n]) // fails while the device is down
	}
}

func (h *Host) openTun(name string) (f *os.File, err error) {
	err = InNetNS(h.nsPath(), func() error {
		req, err := unix.NewIfreq(name)
		if err != nil {
			return err
		}
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, req); err != nil {
			unix.Close(fd)
			return err
		}
		f = os.NewFile(uintptr(fd), name)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("lab: failed to create %s on %s: %w", name, h.Name(), err)
	}
	if err := h.ip("link set " + name + " up\n"); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}
