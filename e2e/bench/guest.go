//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
	"github.com/heddle-net/heddle/e2e/vm"
)

func vmRequest(name, network, tap string) map[string]any {
	return map[string]any{"name": name, "network": network, "tap": map[string]string{"name": tap}}
}

// vmMigration migrates a virtual machine's endpoint back and forth between two workers.
func (b *bench) vmMigration(ctx context.Context) error {
	clientHost, request := b.c.Host(1), vmRequest("moves", "move", "tap9")
	if err := client(clientHost).createNetwork(ctx, "move"); err != nil {
		return err
	}
	if _, err := client(clientHost).attach(ctx, "caller", "move"); err != nil {
		return err
	}
	var e cluster.Endpoint
	attach := func(h *lab.Host) (err error) {
		e, err = client(h).attachWith(ctx, request)
		return err
	}
	if err := errors.Join(attach(b.c.Host(2)), attach(b.c.Host(3))); err != nil { // both join the network
		return err
	}
	// Fill the client's ARP cache first: a request lost during a move is only retried after a
	// second.
	clientNS := clientHost.Path("/run/netns/caller")
	if _, err := arrivalAtTap(clientNS, b.c.Host(3), e); err != nil {
		return err
	}
	vmEndpoint, total := e, []float64(nil)
	reached, err := repeat(b.n/2, func(i int) (float64, error) {
		to := b.c.Host(2 + i%2)
		if err := cluster.Eventually(ctx, timeoutSeconds*time.Second, func(ctx context.Context) error {
			return to.Run(ctx, "test", "!", "-e", "/sys/class/net/tap9") // the previous move has finished
		}); err != nil {
			return 0, err
		}
		start := time.Now()
		attached := unpinned(0, func() error {
			took, err := timed(func() error { return attach(to) })
			total = append(total, took)
			return err
		})
		at, err := arrivalAtTap(clientNS, to, vmEndpoint)
		return ms(at.Sub(start)), errors.Join(<-attached, err)
	})
	b.add(result{
		Name: "VM migration → reachable on the new host", Unit: "ms",
		Targets: []target{atMost(p99, 100)},
		Note:    "from the attach request until a packet from a third host reaches the tap",
	}, reached)
	b.add(result{
		Name: "VM migration → attach returns", Unit: "ms",
		Note: "includes waiting for the old host to delete two links",
	}, total)
	return err
}

// awaitTap opens a host's tap as soon as it exists.
func awaitTap(h *lab.Host, name string) (fd int, err error) {
	for range timeoutSeconds * 1000 {
		if _, err = os.Stat(h.Path("/sys/class/net/" + name)); err == nil {
			break
		}
		time.Sleep(time.Millisecond)
	}
	if err == nil {
		err = lab.InNetNS(h.Path("/proc/1/ns/net"), func() (err error) {
			fd, err = probe.OpenTap(name, unix.IFF_MULTI_QUEUE)
			return err
		})
	}
	return fd, err
}

// arrivalAtTap sends packets from a namespace and returns the time at which the first one reaches
// an endpoint's tap.
func arrivalAtTap(from string, h *lab.Host, e cluster.Endpoint) (at time.Time, err error) {
	tap, err := awaitTap(h, e.Interface)
	if err != nil {
		return at, err
	}
	defer unix.Close(tap)
	out, err := socketIn(from, unix.AF_INET, unix.SOCK_DGRAM)
	if err != nil {
		return at, err
	}
	defer unix.Close(out)
	text, frame := []byte("where are you?"), make([]byte, 1500)
	for range timeoutSeconds * 1000 {
		if err := unix.Sendto(out, text, 0, sockaddr(e.IPv4.Addr())); err != nil {
			return at, err
		}
		if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(tap), Events: unix.POLLIN}}, 1); n == 1 {
			if _, err := unix.Read(tap, frame); err != nil || bytes.Contains(frame, text) {
				return time.Now(), err
			}
		}
	}
	return at, errors.New("no packet reached the tap")
}

// plainBridge connects a tap to a namespace with a plain Linux bridge, using the overlay's MTU.
const plainBridge = `
for f in /proc/sys/net/bridge/bridge-nf-call-*; do test ! -e $f || echo 0 >$f; done
ip netns add plain
ip link add plain0 up type bridge
ip tuntap add tap1 mode tap multi_queue vnet_hdr
ip link set tap1 master plain0 up
ip link add plain1 master plain0 up type veth peer name eth0 mtu 1450 netns plain
ip -n plain addr add 10.200.0.2/24 dev eth0
ip -n plain link set eth0 up
`

const plainNIC = `
ip link set eth1 mtu 1450 up
ip addr add 10.200.0.1/24 dev eth1
/lib/systemd/systemd-networkd-wait-online -4 -i eth0:routable
`

// guestTraffic compares two NICs of one Debian guest, one on a heddle tap and one on a plain
// bridge. Each sends to a namespace on the guest's host.
func (b *bench) guestTraffic(ctx context.Context) error {
	h := b.c.Host(2)
	if err := client(h).createNetwork(ctx, "guest"); err != nil {
		return err
	}
	sink, err := client(h).attach(ctx, "sink", "guest")
	if err != nil {
		return err
	}
	e, err := client(h).attachWith(ctx, vmRequest("guest", "guest", "tap0"))
	if err = errors.Join(err, h.Run(ctx, "sh", "-ec", plainBridge)); err != nil {
		return err
	}
	l, err := vm.NewGuest(ctx)
	if err != nil {
		return err
	}
	defer l.Close()
	g := l.Hosts()[0]
	if err := g.BootInNetns(ctx, h.Path("/proc/1/ns/net"), vm.NIC{Tap: "tap0", MAC: e.MAC},
		vm.NIC{Tap: "tap1", MAC: "52:54:00:00:02:01"}); err != nil {
		return err
	}
	if err := g.Run(ctx, "sh", "-ec", plainNIC); err != nil {
		return err
	}
	return b.compareNICs(ctx, guestPath{g, h.Path("/run/netns/sink"), sink.IPv4.Addr()},
		guestPath{g, h.Path("/run/netns/plain"), netip.MustParseAddr("10.200.0.2")})
}

func (b *bench) compareNICs(ctx context.Context, ours, plain guestPath) error {
	for _, k := range []struct {
		name, unit string
		rate       func(guestPath, context.Context) (float64, error)
	}{{tcp, "Gbit/s", guestPath.stream}, {udp, "1,000/s", guestPath.packets}} {
		opener := func(w guestPath) func() (flow, error) {
			send := func(int, int) (float64, error) { return k.rate(w, ctx) }
			return func() (flow, error) { return flow{out: -1, in: -1, send: send}, nil }
		}
		var r rates
		if err := r.round(ctx, pairs/4, opener(ours), opener(plain)); err != nil {
			return fmt.Errorf("%s: %w", k.name, err)
		}
		b.add(result{
			Name: "guest: " + k.name + ", relative to plain bridge", Unit: "ratio",
			Baseline: medianOf(r.baseline),
			Note:     fmt.Sprintf("interleaved pairs; both limited by the emulated CPU; plain bridge: %s %s", formatNumber(medianOf(r.baseline)), k.unit),
		}, r.ratios())
		b.add(result{Name: "guest: " + k.name, Unit: k.unit}, r.measured)
	}
	return nil
}

// guestPath is a path from a guest to an address in the network namespace named by to.
type guestPath struct {
	from *vm.Host
	to   string
	addr netip.Addr
}

const sendDuration = 200 * time.Millisecond

func (w guestPath) send(ctx context.Context, to net.Addr, size int) error {
	return w.from.Run(ctx, vm.Program, probe.Command, "pour", "-size", fmt.Sprint(size),
		"-for", sendDuration.String(), to.Network(), to.String())
}

// stream returns the TCP throughput in Gbit/s.
func (w guestPath) stream(ctx context.Context) (rate float64, err error) {
	var l net.Listener
	if err := lab.InNetNS(w.to, func() (err error) {
		l, err = net.ListenTCP("tcp", &net.TCPAddr{IP: w.addr.AsSlice()})
		return err
	}); err != nil {
		return 0, err
	}
	read := unpinned(0, func() error {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		defer c.Close()
		start := time.Now()
		_ = c.SetDeadline(start.Add(timeoutSeconds * time.Second))
		n, err := io.Copy(io.Discard, c)
		rate = 8e-9 * float64(n) / time.Since(start).Seconds()
		return err
	})
	err = errors.Join(w.send(ctx, l.Addr(), streamChunk), l.Close(), <-read)
	return rate, err
}

// packets returns the UDP receive rate in thousands of packets per second.
func (w guestPath) packets(ctx context.Context) (rate float64, err error) {
	var c *net.UDPConn
	if err := lab.InNetNS(w.to, func() (err error) {
		c, err = net.ListenUDP("udp", &net.UDPAddr{IP: w.addr.AsSlice()})
		return err
	}); err != nil {
		return 0, err
	}
	read := unpinned(0, func() error {
		for b := make([]byte, payloadSize); ; rate += 1e-3 / sendDuration.Seconds() {
			if _, err := c.Read(b); err != nil {
				return nil // closed
			}
		}
	})
	err = errors.Join(w.send(ctx, c.LocalAddr(), payloadSize), c.Close(), <-read)
	return rate, err
}
