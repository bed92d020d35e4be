//go:build linux

package tunnel

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

const (
	// innerMTU is the size that a direct path is proven for. Larger packets are fragmented inside the
	// tunnel, where no router can drop the fragments.
	innerMTU = 1280

	acceptRetryDelay = 100 * time.Millisecond
)

// inbandSockets are this node's sockets in one instance of the namespace.
type inbandSockets struct {
	inode   uint64
	addr    netip.Addr
	udp     *net.UDPConn
	tcp     map[relay.Service]*net.TCPListener
	readers sync.WaitGroup

	lifetime context.Context // of the connections, each of which keeps the namespace in existence
	end      context.CancelFunc
}

// listen opens the sockets at this node's address inside the tunnel.
func listen(ns *os.File, inode uint64, addr netip.Addr) (*inbandSockets, error) {
	s := &inbandSockets{inode: inode, addr: addr, tcp: map[relay.Service]*net.TCPListener{}}
	s.lifetime, s.end = context.WithCancel(context.Background())

	err := netns.Visit(ns, func() (err error) {
		for service, port := range inbandPorts {
			l, err := tcpconn.Listen(netip.AddrPortFrom(addr, port))
			if err != nil {
				return err
			}
			s.tcp[service] = l
		}
		if s.udp, err = net.ListenUDP("udp6", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, inbandPorts[relay.Gossip]))); err != nil {
			return err
		}
		return limitPacketSize(s.udp)
	})
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func limitPacketSize(conn *net.UDPConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MTU, innerMTU)
	})
	return cmp.Or(controlErr, err)
}

// serve passes on datagrams and connections in the background, until the sockets are closed.
func (s *inbandSockets) serve(receive func(netip.Addr, []byte), accept func(relay.Service, net.Conn)) {
	s.readers.Go(func() {
		buf := make([]byte, 1<<16)
		for {
			n, from, err := s.udp.ReadFromUDPAddrPort(buf)
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil {
				receive(from.Addr(), buf[:n])
			}
		}
	})

	for service, l := range s.tcp {
		s.readers.Go(func() {
			for {
				conn, err := l.Accept()
				if errors.Is(err, net.ErrClosed) {
					return
				}
				if err != nil { // out of file descriptors
					time.Sleep(acceptRetryDelay)
					continue
				}
				s.readers.Go(func() { accept(service, s.adopt(conn)) })
			}
		})
	}
}

// adopt ties a connection to the sockets' lifetime.
func (s *inbandSockets) adopt(conn net.Conn) net.Conn { return tcpconn.CloseWith(s.lifetime, conn) }

func (s *inbandSockets) send(to netip.Addr, datagram []byte) {
	_, _ = s.udp.WriteToUDPAddrPort(datagram, netip.AddrPortFrom(to, inbandPorts[relay.Gossip]))
}

func (s *inbandSockets) close() {
	s.end()
	if s.udp != nil {
		s.udp.Close()
	}
	for _, l := range s.tcp {
		l.Close()
	}
	s.readers.Wait()
}
