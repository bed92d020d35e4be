//go:build linux

package probe

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/frames"
	"github.com/heddle-net/heddle/e2e/lab"
)

// guest [-single] [-user UID] TAP NAMESPACE DEV: stands in for a hypervisor. It creates DEV in the
// namespace at the given path, prints a line, and relays frames between DEV and TAP until it is
// killed or the tap is removed.
func guest(args []string) error {
	f := flag.NewFlagSet("guest", flag.ExitOnError)
	single, user := f.Bool("single", false, "open one queue"), f.Int("user", 0, "user ID to attach to the tap as")
	_ = f.Parse(args)
	var nic int
	if err := lab.InNetNS(f.Arg(1), func() (err error) {
		nic, err = OpenTap(f.Arg(2), 0)
		return err
	}); err != nil {
		return err
	}
	queues := uint16(unix.IFF_MULTI_QUEUE)
	if *single {
		queues = 0
	}
	tap, err := unix.Open(tunDevice, unix.O_RDWR, 0) // may require root
	if err != nil {
		return err
	}
	if err := errors.Join(unix.Setuid(*user), bindTap(tap, f.Arg(0), queues)); err != nil {
		return err
	}
	fmt.Println("running")
	ended := make(chan error, 2)
	go func() { ended <- relayFrames(tap, nic) }()
	go func() { ended <- relayFrames(nic, tap) }()
	return <-ended
}

const tunDevice = "/dev/net/tun"

// OpenTap opens or creates a tap, without packet information headers, in the calling thread's
// namespace.
func OpenTap(name string, flags uint16) (fd int, err error) {
	if fd, err = unix.Open(tunDevice, unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return 0, err
	}
	if err = bindTap(fd, name, flags); err != nil {
		unix.Close(fd)
	}
	return fd, err
}

func bindTap(fd int, name string, flags uint16) error {
	r, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	r.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | flags)
	return os.NewSyscallError("open "+name, unix.IoctlIfreq(fd, unix.TUNSETIFF, r))
}

func relayFrames(to, from int) error {
	for b := make([]byte, 1<<16); ; {
		n, err := unix.Read(from, b)
		if err != nil {
			return err
		}
		_, _ = unix.Write(to, b[:n]) // fails while the tap is down
	}
}

// FloodFrames is how many frames flood sends.
const FloodFrames = 20000

// flood DEV ADDR: repeatedly announces the workload's address with gratuitous ARP or neighbour
// advertisements.
func flood(args []string) error {
	link, err := net.InterfaceByName(args[0])
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
	frame := frames.Announcement(link.HardwareAddr, netip.MustParseAddr(args[1]))
	for i := 0; i < FloodFrames && err == nil; i++ {
		err = unix.Sendto(fd, frame, 0, &unix.SockaddrLinklayer{Ifindex: link.Index})
	}
	return err
}

// pour [-size 64] [-for 200ms] tcp|udp ADDR:PORT: writes as fast as it can.
func pour(args []string) error {
	f := flag.NewFlagSet("pour", flag.ExitOnError)
	size, d := f.Int("size", 64, "bytes per write"), f.Duration("for", 200*time.Millisecond, "")
	_ = f.Parse(args)
	c, err := net.DialTimeout(f.Arg(0), f.Arg(1), 5*time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	err = c.SetDeadline(time.Now().Add(*d))
	for b := make([]byte, *size); err == nil; {
		_, err = c.Write(b)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	return err
}
