package standin

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// receiveBuffer holds the answers of about 15,000 clients. The others are prompted again.
const receiveBuffer = 8 << 20

// wire sends and receives frames on all links of a namespace.
type wire struct {
	ctx     context.Context
	socket  *os.File
	raw     syscall.RawConn
	stop    func() bool
	indexes map[string]int
	names   map[int]string
	err     error // why receive has failed
}

// openWire returns a wire that works until ctx is done. Without a filter, it only sends.
func (h Host) openWire(ctx context.Context, ns datapath.NS, filter sockfilter.Program) (*wire, error) {
	var config afpacket.Config
	if filter != nil {
		config = afpacket.Config{Protocol: unix.ETH_P_ALL, Filter: filter, IncomingOnly: true}
	}

	w := &wire{ctx: ctx, indexes: map[string]int{}, names: map[int]string{}}
	err := h.Resolver.Do(ns, func() error {
		links, err := net.Interfaces()
		if err != nil {
			return err
		}
		for _, l := range links {
			w.indexes[l.Name], w.names[l.Index] = l.Index, l.Name
		}
		w.socket, err = afpacket.Open(config)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to open the links of %s: %w", ns, err)
	}

	w.raw, _ = w.socket.SyscallConn() // fails only for a nil file
	_ = w.raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBuffer) // best effort
	})
	w.stop = context.AfterFunc(ctx, func() { w.socket.Close() })
	return w, nil
}

func (w *wire) close() {
	w.stop()
	w.socket.Close()
}

// send transmits a frame. A failure, such as a full queue or a link that is gone, is a lost frame.
func (w *wire) send(link string, frame []byte) {
	to := &unix.SockaddrLinklayer{Ifindex: w.indexes[link], Protocol: binary.NativeEndian.Uint16(frame[etherTypeAt:])}
	_ = w.raw.Control(func(fd uintptr) { _ = unix.Sendto(int(fd), frame, 0, to) })
}

// receive yields packets until the deadline, if it is not zero. Each is valid until the next.
func (w *wire) receive(deadline time.Time) iter.Seq[packet] {
	return func(yield func(packet) bool) {
		_ = w.socket.SetReadDeadline(deadline) // the read reports a closed socket
		buf := make([]byte, snapSize)
		for {
			n, link, err := w.read(buf)
			if errors.Is(err, os.ErrDeadlineExceeded) || w.ctx.Err() != nil {
				return
			}
			if err != nil {
				w.err = fmt.Errorf("failed to receive a frame: %w", err)
				return
			}
			if p, ok := parse(link, buf[:n]); ok && !yield(p) {
				return
			}
		}
	}
}

func (w *wire) read(buf []byte) (n int, link string, err error) {
	var from unix.Sockaddr
	pollErr := w.raw.Read(func(fd uintptr) bool {
		n, from, err = unix.Recvfrom(int(fd), buf, 0)
		return !errors.Is(err, unix.EAGAIN)
	})
	if pollErr != nil {
		return 0, "", pollErr
	}
	if at, ok := from.(*unix.SockaddrLinklayer); ok {
		link = w.names[at.Ifindex]
	}
	return n, link, err
}
