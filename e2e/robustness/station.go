//go:build linux

package robustness

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// station is the test's presence in a workload or on the outside host. It echoes lines on both of
// the model's ports, and opens sockets there. All of that happens in the test's own process, which
// makes hundreds of probes a second affordable.
type station struct {
	name  string
	netns *os.File
	inbox *inbox
	tcp   net.Listener
	udp   net.PacketConn

	received atomic.Int64 // messages
}

var portNumbers = map[model.Port]uint16{model.TCP: 80, model.UDP: 90}

func openStation(name, netnsPath string, inbox *inbox) (*station, error) {
	netns, err := os.Open(netnsPath)
	if err != nil {
		return nil, err
	}
	s := &station{name: name, netns: netns, inbox: inbox}

	err = s.enter(func() (err error) {
		if s.tcp, err = net.Listen("tcp4", fmt.Sprint(":", portNumbers[model.TCP])); err != nil {
			return err
		}
		s.udp, err = net.ListenPacket("udp4", fmt.Sprint(":", portNumbers[model.UDP]))
		return err
	})
	if err != nil {
		s.close()
		return nil, fmt.Errorf("failed to listen in %s: %w", name, err)
	}

	go s.serveTCP()
	go s.serveUDP()
	return s, nil
}

func (s *station) enter(fn func() error) error {
	return lab.InNetNS(fmt.Sprint("/proc/self/fd/", s.netns.Fd()), fn)
}

// close releases all sockets, which would otherwise keep the namespace alive.
func (s *station) close() {
	if s.tcp != nil {
		s.tcp.Close()
	}
	if s.udp != nil {
		s.udp.Close()
	}
	s.netns.Close()
}

func (s *station) serveTCP() {
	var open sync.Map
	defer open.Range(func(conn, _ any) bool {
		conn.(net.Conn).Close()
		return true
	})

	for {
		conn, err := s.tcp.Accept()
		if err != nil {
			return
		}
		open.Store(conn, nil)
		go func() {
			defer open.Delete(conn)
			defer conn.Close()
			s.echo(conn)
		}()
	}
}

func (s *station) echo(conn net.Conn) {
	for lines := bufio.NewReaderSize(conn, 256); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return
		}
		s.record(line, conn.RemoteAddr(), conn)
		if _, err := io.WriteString(conn, line); err != nil {
			return
		}
	}
}

func (s *station) serveUDP() {
	for buf := make([]byte, 256); ; {
		n, from, err := s.udp.ReadFrom(buf)
		if err != nil {
			return
		}
		s.record(string(buf[:n]), from, nil)
		_, _ = s.udp.WriteTo(buf[:n], from) // the sender notices a lost reply
	}
}

// record tells the sender of a message that it has arrived, even if the reply will not.
func (s *station) record(message string, from net.Addr, conn net.Conn) {
	s.received.Add(1)
	first, _, _ := strings.Cut(message, " ")
	if id, err := strconv.Atoi(first); err == nil {
		s.inbox.deliver(id, delivery{receiver: s.name, source: netip.MustParseAddrPort(from.String()).Addr(), conn: conn})
	}
}

// dial returns a socket that is connecting. Its first write waits for the result.
func (s *station) dial(kind int, from netip.Addr, ports *portCycle, to netip.AddrPort) (*os.File, error) {
	var fd int
	if err := s.enter(func() (err error) {
		fd, err = unix.Socket(unix.AF_INET, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		return err
	}); err != nil {
		return nil, err
	}

	var err error
	if ports != nil {
		err = ports.bind(fd, from)
	} else if from.IsValid() {
		err = bind(fd, from, 0)
	}
	if err == nil {
		err = unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())})
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		unix.Close(fd)
		return nil, fmt.Errorf("connect %s: %w", to, err)
	}
	return os.NewFile(uintptr(fd), to.String()), nil
}

func (s *station) hasLink(name string) bool {
	return s.enter(func() error {
		_, err := net.InterfaceByName(name)
		return err
	}) == nil
}

// addr returns the station's address in a network, as its kernel has it.
func (s *station) addr(network string) (netip.Addr, error) {
	var all []net.Addr
	if err := s.enter(func() (err error) {
		all, err = net.InterfaceAddrs()
		return err
	}); err != nil {
		return netip.Addr{}, err
	}

	for _, a := range all {
		if strings.HasPrefix(a.String(), model.Subnets[network]+".") {
			return netip.MustParsePrefix(a.String()).Addr(), nil
		}
	}
	return netip.Addr{}, fmt.Errorf("%s has no address in %s, only %v", s.name, network, all)
}

// delivery is the arrival of a probe's message.
type delivery struct {
	receiver string
	source   netip.Addr
	conn     net.Conn // the receiver's end of a TCP connection
}

// inbox collects the deliveries of the probes that are in progress.
type inbox struct {
	mu     sync.Mutex
	lastID int
	open   map[int][]delivery
}

// expect returns the ID for a new message, and a function that ends the wait for it.
func (b *inbox) expect() (id int, collect func() []delivery) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lastID++
	id = b.lastID
	b.open[id] = nil

	return id, func() []delivery {
		b.mu.Lock()
		defer b.mu.Unlock()
		defer delete(b.open, id)
		return b.open[id]
	}
}

func (b *inbox) deliver(id int, d delivery) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if earlier, ok := b.open[id]; ok {
		b.open[id] = append(earlier, d)
	}
}
