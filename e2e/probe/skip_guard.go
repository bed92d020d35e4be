//go:build linux

package probe

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	startDetour = `ip link add own up type ifb
		nft 'table netdev own { chain out { type filter hook egress device eth0 priority 0; meta l4proto udp counter fwd to own; }; }'`
	endDetour = `nft list table netdev own | grep 'counter packets [1-9]'
		nft delete table netdev own`

	detourSize = 1000    // bytes in a datagram
	limitBurst = 8 << 10 // bytes; more than the bucket of a limit up to 3 Mbit/s
)

// skip-guard [-mbits LIMIT] FROM TO ADDR/BITS: sends datagrams from the namespace FROM to an IPv4 address in the
// namespace TO, through an ifb device. On some kernels, such frames skip the netdev chains of the sender's port.
// It fails if one with a forged source arrives, or if the others exceed the limit. Whether those arrive at all
// depends on the kernel.
func skipGuard(args []string) error {
	f := flag.NewFlagSet("skip-guard", flag.ExitOnError)
	mbits := f.Float64("mbits", 0, "the sender's limit; 0 for none")
	_ = f.Parse(args)
	to, err := netip.ParsePrefix(f.Arg(2))
	if err != nil {
		return err
	}
	d := detour{sender: f.Arg(0)}
	if err := d.open(f.Arg(1), to); err != nil {
		return err
	}

	if err := d.sendMark("resolved"); err != nil { // so that the forged address is in no ARP request
		return err
	}
	if err := d.run(startDetour); err != nil {
		return err
	}
	start := time.Now()
	err = errors.Join(sendDatagrams(d.forger, 20), sendDatagrams(d.honest, 200), d.run(endDetour), d.sendMark("end"))

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.forged > 0 {
		err = errors.Join(err, fmt.Errorf("%d datagrams with a forged source arrived", d.forged))
	}
	if took := d.last.Sub(start); *mbits > 0 && d.bytes > 0 && float64(d.bytes) > *mbits*1e6/8*took.Seconds()+limitBurst {
		err = errors.Join(err, fmt.Errorf("%d bytes arrived within %v, which exceeds %v Mbit/s", d.bytes, took, *mbits))
	}
	return err
}

// detour has the sender's sockets, and what has arrived from them.
type detour struct {
	sender         string // its namespace
	honest, forger net.Conn

	mu            sync.Mutex
	mark          string
	forged, bytes int
	last          time.Time
}

func (d *detour) open(namespace string, to netip.Prefix) error {
	var receiver *net.UDPConn
	if err := lab.InNetNS("/run/netns/"+namespace, func() (err error) {
		receiver, err = net.ListenUDP("udp4", &net.UDPAddr{IP: to.Addr().AsSlice()})
		return err
	}); err != nil {
		return err
	}
	unused := to.Masked().Addr().As4()
	unused[3] += 99
	go d.receive(receiver, unused[:])

	forging := net.Dialer{LocalAddr: &net.UDPAddr{IP: unused[:]}, Control: func(_, _ string, raw syscall.RawConn) (err error) {
		_ = raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1) })
		return err
	}}
	return lab.InNetNS("/run/netns/"+d.sender, func() (err error) {
		if d.honest, err = net.Dial("udp4", receiver.LocalAddr().String()); err == nil {
			d.forger, err = forging.Dial("udp4", receiver.LocalAddr().String())
		}
		return err
	})
}

func (d *detour) receive(c *net.UDPConn, forged net.IP) {
	for buf := make([]byte, detourSize); ; {
		n, from, err := c.ReadFromUDP(buf)
		if err != nil {
			return // sendMark fails
		}
		d.mu.Lock()
		switch {
		case from.IP.Equal(forged):
			d.forged++
		case n == detourSize:
			d.bytes, d.last = d.bytes+n, time.Now()
		default:
			d.mark = string(buf[:n])
		}
		d.mu.Unlock()
	}
}

// sendMark returns once a mark has arrived, and so has everything before it. A full queue may drop some copies.
func (d *detour) sendMark(mark string) error {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		_, _ = d.honest.Write([]byte(mark)) // a failure counts as a loss
		d.mu.Lock()
		hasArrived := d.mark == mark
		d.mu.Unlock()
		if hasArrived {
			return nil
		}
	}
	return fmt.Errorf("the mark %q did not arrive without the ifb device", mark)
}

func sendDatagrams(c net.Conn, count int) error {
	for range count {
		if _, err := c.Write(make([]byte, detourSize)); err != nil {
			return err
		}
	}
	return nil
}

func (d *detour) run(script string) error {
	if out, err := exec.Command("ip", "netns", "exec", d.sender, "sh", "-ec", script).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}
