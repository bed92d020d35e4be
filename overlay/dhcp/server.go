//go:build linux

package dhcp

import (
	"errors"
	"os"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

const (
	// After each request, a tap's reader sleeps for pauseFactor times the processing time, within
	// these bounds. A flood therefore fills only that tap's socket.
	minPause    = 5 * time.Millisecond
	maxPause    = time.Second
	pauseFactor = 20
)

// Taps opens packet sockets on taps. The error wraps os.ErrNotExist if the tap does not exist yet.
type Taps interface {
	ListenAtTap(name string, owner datapath.Owner, filter sockfilter.Program) (*os.File, error)
}

// Server answers requests on taps. It is not safe for concurrent use.
type Server struct {
	taps    Taps
	ports   map[datapath.Owner]*port
	serving sync.WaitGroup
}

// port is the socket on one tap.
type port struct {
	socket     *os.File
	nic        atomic.Pointer[NICConfig]
	ended      atomic.Bool // the socket has failed or is closed
	advertised time.Time   // when the last unsolicited router advertisement was sent
}

// NewServer returns a server with no NICs.
func NewServer(taps Taps) *Server { return &Server{taps: taps, ports: map[datapath.Owner]*port{}} }

// Reconcile sets the NICs to serve, by endpoint. Call it periodically: it also reopens the sockets
// of recreated taps and repeats router advertisements.
func (s *Server) Reconcile(nics map[datapath.Owner]*NICConfig) (errs error) {
	for owner, p := range s.ports {
		if nics[owner] == nil || p.ended.Load() {
			_ = p.socket.SetReadDeadline(time.Unix(1, 0)) // serve closes the socket, which is slow
			delete(s.ports, owner)
		}
	}

	for owner, nic := range nics {
		if p := s.ports[owner]; p != nil {
			p.set(nic)
			continue
		}
		if err := s.listen(owner, nic); !errors.Is(err, os.ErrNotExist) {
			errs = errors.Join(errs, err)
		}
	}
	return errs
}

// Close stops serving and waits for the sockets to close.
func (s *Server) Close() {
	_ = s.Reconcile(nil) // cannot fail: it opens nothing
	s.serving.Wait()
}

func (s *Server) listen(owner datapath.Owner, nic *NICConfig) error {
	socket, err := s.taps.ListenAtTap(nic.Tap, owner, requestFilter())
	if err != nil {
		return err
	}

	p := &port{socket: socket}
	p.set(nic)
	s.ports[owner] = p
	s.serving.Go(p.serve)
	return nil
}

// set updates the port's configuration, and sends a router advertisement if it has changed or one
// is due.
func (p *port) set(nic *NICConfig) {
	changed := !reflect.DeepEqual(p.nic.Swap(nic), nic)
	if nic.V6.Address.IsValid() && (changed || time.Since(p.advertised) >= renewTime) {
		p.advertised = time.Now()
		p.send(nic.advertisement())
	}
}

// serve answers requests until a read fails, and then closes the socket.
func (p *port) serve() {
	defer p.socket.Close()
	defer p.ended.Store(true)

	frame := make([]byte, maxFrame)
	for {
		n, err := p.socket.Read(frame)
		if err != nil {
			return
		}

		start := time.Now()
		if reply := p.nic.Load().answer(frame[:n]); reply != nil {
			p.send(reply)
		}
		time.Sleep(min(max(minPause, pauseFactor*time.Since(start)), maxPause))
	}
}

// send writes a frame without blocking. If the guest is not reading, the frame is dropped and the
// guest retries.
func (p *port) send(frame []byte) {
	raw, err := p.socket.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		// The write consumes the socket's pending error, so the reader will not see it.
		if _, err := unix.Write(int(fd), frame); err == unix.ENETDOWN || err == unix.ENXIO {
			p.ended.Store(true)
		}
	})
}
