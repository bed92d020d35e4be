//go:build linux

package vm

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// maxFrame is larger than any frame that a host sends.
const maxFrame = 1 << 16

// portQueue is how many frames a port buffers for a slow host. Further frames are dropped.
const portQueue = 1000

// netSwitch connects the hosts' NICs. It floods each frame to all other ports.
type netSwitch struct {
	mu        sync.Mutex // guards the fields below
	ports     map[*port]bool
	capturing bool
	captured  [][]byte
}

type port struct {
	conn io.ReadWriteCloser // carries one frame per read or write
	out  chan []byte
}

func newSwitch() *netSwitch { return &netSwitch{ports: map[*port]bool{}} }

// addPort adds a port. It returns qemu's end, which carries one frame per datagram, and a function
// that removes the port.
func (s *netSwitch) addPort() (child *os.File, remove func(), err error) {
	conn, child, err := socketPair(unix.SOCK_DGRAM)
	if err != nil {
		return nil, nil, err
	}
	return child, s.connect(conn), nil
}

// connect adds a port for conn, and returns a function that closes conn and removes the port.
func (s *netSwitch) connect(conn io.ReadWriteCloser) (remove func()) {
	p := &port{conn: conn, out: make(chan []byte, portQueue)}
	s.mu.Lock()
	s.ports[p] = true
	s.mu.Unlock()
	go s.receive(p)
	go p.send()
	return func() { conn.Close() }
}

// receive reads a port's frames until its connection is closed.
func (s *netSwitch) receive(p *port) {
	buf := make([]byte, maxFrame)
	for {
		n, err := p.conn.Read(buf)
		if errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrClosed) {
			break
		}
		if err == nil {
			s.flood(p, append([]byte(nil), buf[:n]...))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.ports, p)
	close(p.out)
}

func (s *netSwitch) flood(from *port, frame []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.capturing {
		s.captured = append(s.captured, frame)
	}
	for p := range s.ports {
		if p == from {
			continue
		}
		select {
		case p.out <- frame:
		default:
		}
	}
}

func (p *port) send() {
	for frame := range p.out {
		_, _ = p.conn.Write(frame) // a failed write is a dropped frame
	}
}

// Capture records all underlay frames until the returned function is called.
func (l *Lab) Capture() (stop func() [][]byte) {
	l.sw.capture(true)
	return func() [][]byte { return l.sw.capture(false) }
}

// capture starts or stops recording and returns the frames recorded so far.
func (s *netSwitch) capture(on bool) [][]byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	frames := s.captured
	s.capturing, s.captured = on, nil
	return frames
}

// socketPair returns a connection and its other end, to be passed to a child process.
func socketPair(kind int) (net.Conn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	parent, child := os.NewFile(uintptr(fds[0]), "near"), os.NewFile(uintptr(fds[1]), "far")
	defer parent.Close()
	conn, err := net.FileConn(parent)
	if err != nil {
		child.Close()
		return nil, nil, err
	}
	return conn, child, nil
}
