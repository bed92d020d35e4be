//go:build linux

package main

import (
	"errors"
	"io"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// lockstep is a load in which one thread writes messages and then reads them at the other end. It
// never waits for a timer and loses nothing, so its duration is the work of both hosts.
type lockstep struct {
	socketType      int
	size, messages  int  // of a turn
	turns           int  // of a run
	changeDirection bool // after each turn
	units           int  // the bytes, packets or round trips of a run
	free            bool // a writer and a reader run concurrently instead, on any CPU
}

var (
	freeStream         = lockstep{socketType: unix.SOCK_STREAM, size: 256 << 10, messages: 8, units: 2 << 20, free: true}
	lockstepBursts     = lockstep{socketType: unix.SOCK_DGRAM, size: payloadSize, messages: 32, turns: 10, units: 320}
	lockstepRoundTrips = lockstep{socketType: unix.SOCK_STREAM, size: 1, messages: 1, turns: 200, changeDirection: true, units: 100}
)

// over returns a function that opens a flow, whose rate is in units per nanosecond.
func (l lockstep) over(w netPath) func() (flow, error) {
	buf := make([]byte, l.size)
	return func() (flow, error) {
		f, err := w.open(ipv4, l.socketType, func(out, in int) (float64, error) { return l.run(out, in, buf) })
		if err == nil && l.socketType == unix.SOCK_STREAM {
			if err = errors.Join(steadyTCP(f.out), steadyTCP(f.in)); err != nil {
				f.close()
			}
		}
		return f, err
	}
}

// steadyTCP turns off the tuning that would make the number of segments and acknowledgments vary.
func steadyTCP(fd int) error {
	return errors.Join(
		unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno"),
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, 2*freeStream.size),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 2*freeStream.size),
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP, 2*freeStream.size))
}

func (l lockstep) run(out, in int, buf []byte) (rate float64, err error) {
	if l.free {
		return l.runFreely(out, in, buf)
	}

	err = <-pinned(cores()[0], func() error {
		// A reader that preempts WireGuard's workers makes the counts vary.
		if err := unix.SchedSetAttr(0, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_BATCH}, 0); err != nil {
			return err
		}

		start := time.Now()
		for range l.turns {
			if err := l.turn(out, in, buf); err != nil {
				return err
			}
			if l.changeDirection {
				out, in = in, out
			}
		}
		rate = float64(l.units) / float64(time.Since(start))
		return nil
	})
	return rate, err
}

func (l lockstep) turn(out, in int, buf []byte) error {
	return errors.Join(l.move(unix.SYS_WRITE, out, buf), l.move(unix.SYS_READ, in, buf))
}

func (l lockstep) runFreely(out, in int, buf []byte) (rate float64, err error) {
	start := time.Now()
	written := unpinned(0, func() error { return l.move(unix.SYS_WRITE, out, buf) })
	err = l.move(unix.SYS_READ, in, buf)
	return float64(l.units) / float64(time.Since(start)), errors.Join(err, <-written)
}

// move writes or reads the messages of a turn. Its system calls are raw, because Go's scheduler would
// add its own work to each one that blocks.
func (l lockstep) move(call uintptr, fd int, buf []byte) error {
	for range l.messages {
		for rest := buf; len(rest) > 0; {
			n, _, errno := unix.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(&rest[0])), uintptr(len(rest)))
			switch {
			case errno == unix.EINTR:
			case errno != 0:
				return errno
			case n == 0:
				return io.ErrUnexpectedEOF
			default:
				rest = rest[n:]
			}
		}
	}
	return nil
}
