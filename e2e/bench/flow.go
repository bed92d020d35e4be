//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// Flows are sockets that this process opens in the workloads' namespaces. A run takes a few
// milliseconds, so two paths can be measured back to back in many pairs, and background load
// affects both equally. iperf3 is not suitable: its resolution is one second, and its own loop
// costs more per small packet than the overlay does.

// netPath is a path from one workload to another, over an overlay or a baseline.
type netPath struct {
	from, to string // paths of the workloads' network namespaces
	addr     map[family]netip.Addr
	via      map[family]netip.Addr // a VIP or node address that forwards to addr; zero means addr itself
	// userspace is set if processes forward the packets. The sender and receiver are then not
	// pinned to cores, and because the path is slower, a quarter of the bytes and pairs are used.
	userspace bool
	name      string // shown in results if this is the baseline
}

type family string

const (
	ipv4 family = "IPv4"
	ipv6 family = "IPv6"
)

// flow is a connected pair of sockets.
type flow struct {
	out, in int // file descriptors
	send    func(out, in int) (float64, error)
}

// run sends a fixed amount and returns the receive rate, in Gbit/s or thousands per second.
func (f flow) run() (float64, error) { return f.send(f.out, f.in) }

func (f flow) close() {
	unix.Close(f.out)
	unix.Close(f.in)
}

const (
	flowPort       = 7001
	streamBytes    = 16 << 20
	streamChunk    = 128 << 10
	burstPackets   = 500 // packets; takes about 5 ms
	payloadSize    = 64  // bytes per packet
	timeoutSeconds = 5
)

// tcpStream opens a TCP connection.
func (w netPath) tcpStream(f family) (flow, error) {
	if !w.userspace {
		return w.open(f, unix.SOCK_STREAM, func(out, in int) (float64, error) {
			return sendStream(out, in, streamBytes, pinned)
		})
	}
	return w.open(f, unix.SOCK_STREAM, func(out, in int) (float64, error) {
		return sendStream(out, in, streamBytes/4, unpinned)
	})
}

// udpBurst opens a pair of UDP sockets.
func (w netPath) udpBurst(f family) (flow, error) { return w.open(f, unix.SOCK_DGRAM, sendBurst) }

func (w netPath) open(f family, kind int, send func(out, in int) (float64, error)) (flow, error) {
	out, in, err := w.sockets(f, kind)
	if err != nil {
		return flow{}, fmt.Errorf("failed to open flow to %s: %w", w.addr[f], err)
	}
	return flow{out, in, send}, nil
}

func sockaddr(a netip.Addr) unix.Sockaddr {
	if a.Is4() {
		return &unix.SockaddrInet4{Port: flowPort, Addr: a.As4()}
	}
	return &unix.SockaddrInet6{Port: flowPort, Addr: a.As16()}
}

func domainOf(a netip.Addr) int {
	if a.Is4() {
		return unix.AF_INET
	}
	return unix.AF_INET6
}

func (w netPath) sockets(f family, kind int) (out, in int, err error) {
	domain, sa, to := domainOf(w.addr[f]), sockaddr(w.addr[f]), sockaddr(w.addr[f])
	if via := w.via[f]; via.IsValid() {
		to = sockaddr(via)
	}
	in, err = socketIn(w.to, domain, kind)
	if err != nil {
		return 0, 0, err
	}
	if err = unix.Bind(in, sa); err == nil && kind == unix.SOCK_STREAM {
		err = errors.Join(useCubic(in), unix.Listen(in, 1))
	}
	if err == nil {
		out, err = socketIn(w.from, domain, kind)
	}
	if err != nil {
		unix.Close(in)
		return 0, 0, err
	}
	if kind == unix.SOCK_STREAM {
		err = useCubic(out)
	}
	if err == nil {
		err = ignoringEINTR(func() error { return unix.Connect(out, to) })
	}
	if err == nil && kind == unix.SOCK_STREAM {
		listener := in
		err = ignoringEINTR(func() (err error) {
			in, _, err = unix.Accept4(listener, unix.SOCK_CLOEXEC)
			return err
		})
		unix.Close(listener)
	}
	if err != nil {
		unix.Close(out)
		unix.Close(in)
	}
	return out, in, err
}

// useCubic selects the distributions' default congestion control, because bulk ratios vary by a tenth under BBR.
// It must precede the handshake: a connection that starts with BBR can remain paced.
func useCubic(fd int) error {
	return os.NewSyscallError("setsockopt TCP_CONGESTION", unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic"))
}

// socketIn creates a socket in a network namespace. The socket has send and receive timeouts and,
// for UDP, a buffer large enough for a whole burst.
func socketIn(ns string, domain, kind int) (fd int, err error) {
	err = lab.InNetNS(ns, func() error {
		fd, err = unix.Socket(domain, kind|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return 0, err
	}
	limit := unix.Timeval{Sec: timeoutSeconds}
	err = errors.Join(unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
	if kind == unix.SOCK_DGRAM {
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE,
			burstPackets*4096))
	}
	if err != nil {
		unix.Close(fd)
	}
	return fd, err
}

// sendStream sends size bytes from one core, reads them on another, and returns the rate in Gbit/s.
func sendStream(
	out, in, size int, on func(core int, step func() error) <-chan error,
) (float64, error) {
	cores := cores()
	start := time.Now()
	sent := on(cores[0], func() error {
		chunk := make([]byte, streamChunk)
		for left := size; left > 0; {
			n, err := unix.Write(out, chunk[:min(left, len(chunk))])
			if err != nil && err != unix.EINTR {
				return fmt.Errorf("write: %w", err)
			}
			left -= max(n, 0)
		}
		return nil
	})
	read := on(cores[len(cores)-1], func() error {
		chunk := make([]byte, streamChunk)
		for left := size; left > 0; {
			n, err := unix.Read(in, chunk)
			if n == 0 {
				err = io.ErrUnexpectedEOF
			}
			if err != nil && err != unix.EINTR {
				return fmt.Errorf("read: %d bytes before the end: %w", left, err)
			}
			left -= max(n, 0)
		}
		return nil
	})
	err := <-read
	took := time.Since(start)
	return 8e-9 * float64(size) / took.Seconds(), errors.Join(err, <-sent)
}

// sendBurst sends a burst and counts the packets in the receiver's queue right after the last
// write. This works because the sender's core carries each packet all the way to that queue.
func sendBurst(out, in int) (rate float64, err error) {
	err = <-pinned(cores()[0], func() error {
		packet := make([]byte, payloadSize)
		start := time.Now()
		for range burstPackets {
			if _, err := unix.Write(out, packet); err != nil && err != unix.EINTR {
				return fmt.Errorf("write: %w", err)
			}
		}
		took := time.Since(start)
		arrived := 0
		for {
			n, _, err := unix.Recvfrom(in, packet, unix.MSG_DONTWAIT)
			if err == unix.EAGAIN {
				break
			}
			if err != nil && err != unix.EINTR {
				return fmt.Errorf("read: %w", err)
			}
			if n == payloadSize {
				arrived++
			}
		}
		rate = 1e-3 * float64(min(arrived, burstPackets)) / took.Seconds()
		return nil
	})
	return rate, err
}

// cores returns the CPUs that this process may run on.
func cores() (out []int) {
	var set unix.CPUSet
	_ = unix.SchedGetaffinity(0, &set)
	for i := 0; len(out) < set.Count(); i++ {
		if set.IsSet(i) {
			out = append(out, i)
		}
	}
	return out
}

// pinned runs step on the given core with real-time priority.
func pinned(core int, step func() error) <-chan error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		var set unix.CPUSet
		set.Set(core)
		err := unix.SchedSetaffinity(0, &set)
		// If this is not permitted, the results are only noisier.
		_ = unix.SchedSetAttr(0,
			&unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: 1}, 0)
		if err == nil {
			err = step()
		}
		done <- err
	}()
	return done
}

// unpinned runs step in an ordinary goroutine.
func unpinned(_ int, step func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- step() }()
	return done
}

// rates holds the paired samples of a path and its baseline.
type rates struct{ measured, baseline []float64 }

const (
	rounds = 10 // each uses new connections, because identical connections can perform differently
	pairs  = 24 // per round; a quarter as many for userspace paths
)

// interleave runs two flows in pairs, alternating which goes first.
func interleave(ctx context.Context, pairs int, ours, baseline func() (flow, error)) (r rates, err error) {
	for range rounds {
		if err := r.round(ctx, pairs, ours, baseline); err != nil {
			return r, err
		}
	}
	return r, nil
}

func (r *rates) round(ctx context.Context, pairs int, ours, baseline func() (flow, error)) error {
	a, err := ours()
	if err != nil {
		return err
	}
	defer a.close()
	b, err := baseline()
	if err != nil {
		return err
	}
	defer b.close()
	for i := range pairs + 1 {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		var got [2]float64
		for turn := range got {
			which := (turn + i) % 2
			if got[which], err = []flow{a, b}[which].run(); err != nil {
				return err
			}
		}
		if got[1] == 0 {
			return errors.New("no packet of the burst arrived")
		}
		if i > 0 { // the first pair is a warm-up
			r.measured, r.baseline = append(r.measured, got[0]), append(r.baseline, got[1])
		}
	}
	return nil
}

// ratios returns the ratio within each pair.
func (r rates) ratios() (out []float64) {
	for i := range r.measured {
		out = append(out, r.measured[i]/r.baseline[i])
	}
	return out
}

// medianInterval returns a distribution-free 95% confidence interval for the median, using the
// normal approximation of the binomial distribution.
func medianInterval(samples []float64) (low, high float64) {
	s := slices.Sorted(slices.Values(samples))
	n := float64(len(s))
	margin := 1.96 * math.Sqrt(n) / 2
	return s[max(0, int(math.Floor(n/2-margin)))], s[min(len(s)-1, int(math.Ceil(n/2+margin)))]
}
