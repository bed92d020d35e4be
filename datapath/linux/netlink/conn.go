package netlink

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Conn is a netlink socket (RFC 3549). It stays in the namespace of the thread that opened it, and
// is not safe for concurrent use.
//
// It is not registered with Go's network poller: the kernel's reply is ready when the send returns,
// so the poller would only wake another thread needlessly.
type Conn struct {
	fd       int
	seq      uint32 // sequence number of the last request
	Requests int    // number of requests sent, including dumps
	Dumps    int
	// OnEcho, if set, receives the notifications that Outcome finds among the replies.
	OnEcho func(payload []byte)
}

const (
	// Timeout is how long to wait for the reply to a request.
	Timeout = 10 * time.Second

	maxReplySize    = nl.RECEIVE_BUFFER_SIZE // of one datagram, in bytes
	maxDumpAttempts = 10
)

var errInterrupted = errors.New("netlink dump was interrupted by a concurrent change")

// buffers holds receive buffers. They are shared because a node may have thousands of sockets.
var buffers = sync.Pool{New: func() any { return new([maxReplySize]byte) }}

// Dial opens a socket for a netlink protocol, such as unix.NETLINK_ROUTE.
func Dial(protocol int) (*Conn, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return nil, fmt.Errorf("failed to open netlink socket: %w", err)
	}

	if protocol == unix.NETLINK_ROUTE { // extended acks have better error messages (Linux 4.12)
		_ = unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_EXT_ACK, 1)
	}
	limit := unix.NsecToTimeval(int64(Timeout))
	if err := cmp.Or(
		unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_CAP_ACK, 1),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit),
		unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}),
	); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("failed to configure netlink socket: %w", err)
	}
	return &Conn{fd: fd}, nil
}

// Close closes the socket. It is safe to call more than once.
func (c *Conn) Close() {
	_ = unix.Close(c.fd)
	c.fd = -1
}

// FD returns the socket's file descriptor.
func (c *Conn) FD() int { return c.fd }

// PortID returns the socket's port ID, which identifies it in the notifications that it causes.
func (c *Conn) PortID() (uint32, error) {
	a, err := unix.Getsockname(c.fd)
	if err != nil {
		return 0, err
	}
	return a.(*unix.SockaddrNetlink).Pid, nil
}

// Do sends a request and waits for its acknowledgement.
func (c *Conn) Do(m *Message) error { return c.execute(m, unix.NLM_F_ACK, func([]byte) {}) }

// Get sends a request and calls fn with the reply.
func (c *Conn) Get(m *Message, fn func(payload []byte)) error {
	return c.execute(m, unix.NLM_F_ACK, fn)
}

// Dump sends a dump request and calls fn for each object. It calls begin first, and again whenever
// a concurrent change makes it restart the dump.
func (c *Conn) Dump(m *Message, begin func(), fn func(payload []byte)) error {
	var err error
	for range maxDumpAttempts {
		c.Dumps++
		begin()
		if err = c.execute(m, unix.NLM_F_DUMP, fn); !errors.Is(err, errInterrupted) {
			return err
		}
	}
	return fmt.Errorf("failed after %d attempts: %w", maxDumpAttempts, err)
}

// Any sends a dump request and reports whether there is an object. If so, it abandons the dump, and the
// socket can only be closed.
func (c *Conn) Any(m *Message) (bool, error) {
	isEmpty, err := c.DumpSome(m, 0, nil)
	return !isEmpty && err == nil, err
}

// DumpSome sends a dump request and calls fn for the first objects, up to a limit. If there are more, it
// abandons the dump, and the socket can only be closed.
func (c *Conn) DumpSome(m *Message, limit int, fn func(payload []byte)) (isComplete bool, err error) {
	c.Requests++
	c.Dumps++
	c.seq++
	if err := c.Send(m.AppendTo(nil, unix.NLM_F_DUMP, c.seq)); err != nil {
		return false, err
	}

	for {
		replies, err := c.receive(0)
		if err != nil {
			return false, err
		}
		for _, reply := range replies {
			if reply.Header.Seq != c.seq {
				continue
			}
			if reply.Header.Type == unix.NLMSG_DONE || reply.Header.Type == unix.NLMSG_ERROR {
				return true, errorOf(reply)
			}
			if limit--; limit < 0 {
				return false, nil
			}
			fn(reply.Data)
		}
	}
}

func (c *Conn) execute(m *Message, flags uint16, fn func([]byte)) error {
	c.Requests++
	c.seq++
	if err := c.Send(m.AppendTo(nil, flags, c.seq)); err != nil {
		return err
	}

	var interrupted error
	for {
		replies, err := c.receive(0)
		if err != nil {
			return err
		}
		for _, reply := range replies {
			if reply.Header.Seq != c.seq {
				continue // a reply to an abandoned request
			}
			if reply.Header.Flags&unix.NLM_F_DUMP_INTR != 0 {
				interrupted = errInterrupted
			}
			if reply.Header.Type == unix.NLMSG_DONE || reply.Header.Type == unix.NLMSG_ERROR {
				return cmp.Or(errorOf(reply), interrupted)
			}
			fn(reply.Data)
		}
	}
}

// DoAll sends requests in one datagram and reports which ones the kernel rejected. The kernel
// processes them in order, and replies only to those that fail and to the last one.
func (c *Conn) DoAll(all []*Message) (refused []bool, err error) {
	first := c.seq + 1
	c.seq += uint32(len(all))
	b := make([]byte, 0, 64*len(all)) // enough for FDB and neighbor entries
	for i, m := range all {
		flags := uint16(0)
		if i == len(all)-1 {
			flags = unix.NLM_F_ACK
		}
		b = m.AppendTo(b, flags, first+uint32(i))
	}

	c.Requests += len(all)
	if err := c.Send(b); err != nil {
		return nil, fmt.Errorf("failed to send %d netlink requests: %w", len(all), err)
	}

	refused = make([]bool, len(all))
	for {
		replies, err := c.receive(0)
		if err != nil {
			return nil, fmt.Errorf("failed to receive the replies to %d netlink requests: %w", len(all), err)
		}
		for _, reply := range replies {
			// For a reply to an abandoned request, i is out of range.
			i := int(reply.Header.Seq - first)
			if reply.Header.Type != unix.NLMSG_ERROR || i < 0 || i >= len(all) {
				continue
			}
			refused[i] = U32(reply.Data) != 0
			if i == len(all)-1 {
				return refused, nil
			}
		}
	}
}

// Send sends one datagram of requests encoded by AppendTo.
func (c *Conn) Send(b []byte) error {
	return unix.Sendto(c.fd, b, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
}

// Outcome returns the first error among the replies to Send. It also fails if there is no reply.
func (c *Conn) Outcome() (first error) {
	noReply := errors.New("no reply from the kernel")
	for {
		replies, err := c.receive(unix.MSG_DONTWAIT)
		if errors.Is(err, unix.EAGAIN) {
			return cmp.Or(first, noReply)
		}
		if errors.Is(err, unix.ENOBUFS) { // too many errors; the first ones are still queued
			continue
		}
		if err != nil {
			return fmt.Errorf("failed to receive netlink reply: %w", err)
		}

		for _, reply := range replies {
			if reply.Header.Type == unix.NLMSG_ERROR {
				first = cmp.Or(first, errorOf(reply))
				noReply = nil
			} else if c.OnEcho != nil {
				c.OnEcho(reply.Data)
			}
		}
	}
}

// receive reads the next datagram from the kernel. The caller may retain the messages.
func (c *Conn) receive(flags int) ([]syscall.NetlinkMessage, error) {
	buf := buffers.Get().(*[maxReplySize]byte)
	defer buffers.Put(buf)

	for {
		n, from, err := unix.Recvfrom(c.fd, buf[:], flags)
		if err != nil && err != unix.EINTR {
			return nil, err
		}
		if sender, ok := from.(*unix.SockaddrNetlink); ok && sender.Pid == 0 {
			return syscall.ParseNetlinkMessage(append([]byte(nil), buf[:align(n)]...))
		}
	}
}

// errorOf returns the error in an acknowledgement or at the end of a dump, including the kernel's
// extended ack message.
func errorOf(m syscall.NetlinkMessage) error {
	code := int32(U32(m.Data))
	if code == 0 {
		return nil
	}

	headerSize := 4 // size of the error code
	if m.Header.Type == unix.NLMSG_ERROR {
		headerSize = unix.SizeofNlMsgerr
	}
	if text := Attribute(m.Data[min(headerSize, len(m.Data)):], unix.NLMSGERR_ATTR_MSG); text != nil {
		return fmt.Errorf("%w: %s", unix.Errno(-code), Text(text))
	}
	return unix.Errno(-code)
}
