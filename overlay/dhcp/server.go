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
)

const (
	// After a question a tap's next waits at least so long, and so many times what this one took.
	// A flood fills that tap's socket and nothing else.
	leastPause = 5 * time.Millisecond
	pauseShare = 20
)

// Taps opens sockets at taps. The error wraps os.ErrNotExist for one that is not there yet.
type Taps interface {
	ListenAtTap(name string, owner datapath.Owner, filter []unix.SockFilter) (*os.File, error)
}

// Server answers at taps. Its methods are for one goroutine at a time.
type Server struct {
	taps    Taps
	ports   map[datapath.Owner]*port
	serving sync.WaitGroup
}

// port is the socket at one tap.
type port struct {
	socket     *os.File
	card       atomic.Pointer[Card]
	ended      atomic.Bool
	advertised time.Time
}

// NewServer makes one that answers nobody yet.
func NewServer(t Taps) *Server { return &Server{taps: t, ports: map[datapath.Owner]*port{}} }

// Follow answers these cards from now on, by their endpoints, and no others. It is to be called
// again and again: it listens anew at taps that were made anew, and repeats advertisements.
func (s *Server) Follow(cards map[datapath.Owner]*Card) (errs error) {
	for owner, p := range s.ports {
		if cards[owner] == nil || p.ended.Load() {
			_ = p.socket.SetReadDeadline(time.Unix(1, 0)) // serve closes it, which takes long
			delete(s.ports, owner)
		}
	}
	for owner, c := range cards {
		if p := s.ports[owner]; p != nil {
			p.set(c)
		} else if err := s.listen(owner, c); !errors.Is(err, os.ErrNotExist) {
			errs = errors.Join(errs, err)
		}
	}
	return errs
}

// Close ends the answering.
func (s *Server) Close() {
	_ = s.Follow(nil) // which opens nothing
	s.serving.Wait()
}

func (s *Server) listen(owner datapath.Owner, c *Card) error {
	socket, err := s.taps.ListenAtTap(c.Tap, owner, filter)
	if err != nil {
		return err
	}
	p := &port{socket: socket}
	p.set(c)
	s.ports[owner] = p
	s.serving.Go(p.serve)
	return nil
}

// set makes a card what is answered, and advertises it when it is new or that is due.
func (p *port) set(c *Card) {
	changed := !reflect.DeepEqual(p.card.Swap(c), c)
	if c.V6.Address.IsValid() && (changed || time.Since(p.advertised) >= renewTime) {
		p.advertised = time.Now()
		p.send(c.advertisement())
	}
}

func (p *port) serve() {
	defer p.socket.Close()
	defer p.ended.Store(true)
	for b := make([]byte, maxFrame); ; {
		n, err := p.socket.Read(b)
		if err != nil {
			return
		}
		begun := time.Now()
		if reply := p.card.Load().answer(b[:n]); reply != nil {
			p.send(reply)
		}
		time.Sleep(min(max(leastPause, pauseShare*time.Since(begun)), time.Second))
	}
}

// send drops a frame rather than wait for a machine that does not read: it asks again.
func (p *port) send(frame []byte) {
	if raw, err := p.socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			// This takes the error that the reader was to get.
			if _, err := unix.Write(int(fd), frame); err == unix.ENETDOWN || err == unix.ENXIO {
				p.ended.Store(true)
			}
		})
	}
}
