package netlink

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Conn is a netlink socket (RFC 3549). It stays in the namespace of the thread that opened it. One
// caller at a time.
//
// Go's poller does not know it: the kernel has answered when the sending returns, and each answer
// would wake another thread for nothing.
type Conn struct {
	fd       int
	seq      uint32 // of the last request
	Requests int    // sent so far, Dumps among them
	Dumps    int
}

const (
	answerTime = 10 * time.Second // that the kernel may take for a request
	answerSize = 64 << 10         // bytes of a datagram, at most
)

var errInterrupted = errors.New("the kernel's table has changed while it was read")

// buffers are shared, since a node may have thousands of sockets.
var buffers = sync.Pool{New: func() any { return new([answerSize]byte) }}

// Dial opens a socket of a protocol, such as unix.NETLINK_ROUTE.
func Dial(protocol int) (*Conn, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, protocol)
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}
	if protocol == unix.NETLINK_ROUTE { // better messages, Linux 4.12
		_ = unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_EXT_ACK, 1)
	}
	limit := unix.NsecToTimeval(int64(answerTime))
	if err := cmp.Or(
		unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_CAP_ACK, 1),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limit),
		unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}),
	); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("set up netlink socket: %w", err)
	}
	return &Conn{fd: fd}, nil
}

// Close closes the socket. It may be called again.
func (c *Conn) Close() {
	_ = unix.Close(c.fd)
	c.fd = -1
}

// FD is the socket's descriptor.
func (c *Conn) FD() int { return c.fd }

// PortID is the socket's address, by which notifications name it.
func (c *Conn) PortID() (uint32, error) {
	a, err := unix.Getsockname(c.fd)
	if err != nil {
		return 0, err
	}
	return a.(*unix.SockaddrNetlink).Pid, nil
}

// Do sends a request and waits for its acknowledgement.
func (c *Conn) Do(m *Message) error { return c.execute(m, unix.NLM_F_ACK, func([]byte) {}) }

// Get sends a request and hands the answer to fn.
func (c *Conn) Get(m *Message, fn func(payload []byte)) error {
	return c.execute(m, unix.NLM_F_ACK, fn)
}

// Dump hands every object of a kind to fn; begin is called before the first, again when
// the kernel's table changed meanwhile.
func (c *Conn) Dump(m *Message, begin func(), fn func(payload []byte)) error {
	var err error
	for range 10 {
		c.Dumps++
		begin()
		if err = c.execute(m, unix.NLM_F_DUMP, fn); !errors.Is(err, errInterrupted) {
			return err
		}
	}
	return fmt.Errorf("ten times: %w", err)
}

func (c *Conn) execute(m *Message, flags uint16, fn func([]byte)) error {
	c.Requests++
	c.seq++
	if err := c.Send(m.AppendTo(nil, flags, c.seq)); err != nil {
		return err
	}
	var interrupted error
	for {
		answers, err := c.receive(0)
		if err != nil {
			return err
		}
		for _, a := range answers {
			if a.Header.Seq != c.seq {
				continue // to a request that was given up
			}
			if a.Header.Flags&unix.NLM_F_DUMP_INTR != 0 {
				interrupted = errInterrupted
			}
			if a.Header.Type == unix.NLMSG_DONE || a.Header.Type == unix.NLMSG_ERROR {
				return cmp.Or(refusal(a), interrupted)
			}
			fn(a.Data)
		}
	}
}

// DoAll sends requests in one go, and says which the kernel refused. It works on them in their
// order, and answers those that it refuses and the last.
func (c *Conn) DoAll(all []*Message) (refused []bool, err error) {
	first := c.seq + 1
	c.seq += uint32(len(all))
	var b []byte
	for i, m := range all {
		flags := uint16(0)
		if i == len(all)-1 {
			flags = unix.NLM_F_ACK
		}
		b = m.AppendTo(b, flags, first+uint32(i))
	}
	c.Requests += len(all)
	if err := c.Send(b); err != nil {
		return nil, fmt.Errorf("send %d requests: %w", len(all), err)
	}
	refused = make([]bool, len(all))
	for {
		answers, err := c.receive(0)
		if err != nil {
			return nil, fmt.Errorf("receive the answers to %d requests: %w", len(all), err)
		}
		for _, a := range answers {
			// of an earlier request that was given up, it is far away
			i := int(a.Header.Seq - first)
			if a.Header.Type != unix.NLMSG_ERROR || i < 0 || i >= len(all) {
				continue
			}
			refused[i] = U32(a.Data) != 0
			if i == len(all)-1 {
				return refused, nil
			}
		}
	}
}

// Send sends whole requests, as AppendTo makes them, in one datagram.
func (c *Conn) Send(b []byte) error {
	return unix.Sendto(c.fd, b, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
}

// Outcome is the first refusal among the answers to Send. No answer at all is an error, too.
func (c *Conn) Outcome() (first error) {
	unanswered := errors.New("the kernel did not answer")
	for {
		answers, err := c.receive(unix.MSG_DONTWAIT)
		if errors.Is(err, unix.EAGAIN) {
			return cmp.Or(first, unanswered)
		}
		if err != nil {
			return fmt.Errorf("receive the kernel's answer: %w", err)
		}
		for _, a := range answers {
			if a.Header.Type == unix.NLMSG_ERROR {
				first, unanswered = cmp.Or(first, refusal(a)), nil
			}
		}
	}
}

// receive reads the kernel's next datagram. The messages are the caller's to keep.
func (c *Conn) receive(flags int) ([]syscall.NetlinkMessage, error) {
	buf := buffers.Get().(*[answerSize]byte)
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

// refusal is the error in an acknowledgement or in the end of a dump, with the kernel's own words.
func refusal(m syscall.NetlinkMessage) error {
	code := int32(U32(m.Data))
	if code == 0 {
		return nil
	}
	head := 4 // the code
	if m.Header.Type == unix.NLMSG_ERROR {
		head = unix.SizeofNlMsgerr
	}
	if words := Attribute(m.Data[min(head, len(m.Data)):], unix.NLMSGERR_ATTR_MSG); words != nil {
		return fmt.Errorf("%w: %s", unix.Errno(-code), Text(words))
	}
	return unix.Errno(-code)
}
