package relay

import (
	"bufio"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

const (
	heartbeatInterval = 400 * time.Millisecond
	// A session that has been silent for staleAfter plus two round trips is avoided and replaced. It
	// is closed only after deadAfter, because it may recover from packet loss.
	staleAfter = 1200 * time.Millisecond
	deadAfter  = 6 * time.Second

	maxQueued      = 512 << 10 // bytes that may wait for one session; further frames are dropped
	readBufferSize = 32 << 10
)

// channel identifies one of the two connections between a node and a relay. They are separate so
// that a bulk transfer cannot delay gossip and make a node look dead.
type channel int

const (
	controlChannel channel = iota // multiplexed: one stream of frames, and the spliced streams
	dataChannel                   // only frames
)

var alpns = [...]string{controlChannel: tcpconn.ALPNRelay, dataChannel: tcpconn.ALPNRelayData}

// sessionKey identifies a session by the node at its other end.
type sessionKey struct {
	peer    rawID
	channel channel
}

// session is either end of an authenticated connection between a node and a relay.
type session struct {
	sessionKey
	id        overlay.NodeID // of the peer
	conn      net.Conn
	dialed    bool           // set at the end that opened conn
	mux       *yamux.Session // nil on the data channel
	rtt       time.Duration
	opened    time.Time
	lastFrame atomic.Int64 // when the last frame arrived, as a duration since opened
	done      chan struct{}
	close     func() // may be called repeatedly
	queued    wake.Signal

	mu      sync.Mutex
	queue   []byte              // encoded frames
	noRoute map[rawID]time.Time // when the relay last reported that it cannot reach a node
}

// newSession takes ownership of conn. dialed is set at the end that opened it.
func newSession(conn net.Conn, key sessionKey, dialed bool) *session {
	s := &session{
		sessionKey: key,
		id:         key.peer.id(),
		conn:       conn,
		dialed:     dialed,
		rtt:        tcpconn.RoundTrip(conn),
		opened:     time.Now(),
		done:       make(chan struct{}),
		queued:     wake.New(),
		noRoute:    map[rawID]time.Time{},
	}
	if key.channel == controlChannel {
		s.mux = newMux(conn, dialed)
	}

	s.close = sync.OnceFunc(func() {
		close(s.done)
		if tlsConn, ok := conn.(interface{ NetConn() net.Conn }); ok {
			tlsConn.NetConn().Close() // closing TLS first would block if the peer is not reading
		}
		conn.Close()
		if s.mux != nil {
			s.mux.Close()
		}
	})
	return s
}

// newMux multiplexes streams over conn.
func newMux(conn net.Conn, dialed bool) *yamux.Session {
	cfg := yamux.DefaultConfig()
	cfg.EnableKeepAlive = false
	cfg.LogOutput = io.Discard
	cfg.StreamCloseTimeout = streamCloseTimeout

	start := yamux.Server
	if dialed {
		start = yamux.Client
	}
	mux, _ := start(conn, cfg) // fails only if cfg is invalid
	return mux
}

// markReceived records that a frame has just arrived.
func (s *session) markReceived() { s.lastFrame.Store(int64(time.Since(s.opened))) }

// silence returns the time since the last frame arrived.
func (s *session) silence() time.Duration {
	return time.Since(s.opened) - time.Duration(s.lastFrame.Load())
}

// untilStale returns how much longer the session may stay silent before it is avoided.
func (s *session) untilStale() time.Duration { return staleAfter + 2*s.rtt - s.silence() }

// healthy reports whether the session is open and has recently received a frame. s may be nil.
func (s *session) healthy() bool { return s.isOpen() && s.untilStale() > 0 }

// awaitUnhealthy waits until the session is stale or closed. s may be nil.
func (s *session) awaitUnhealthy() {
	for s.healthy() {
		select {
		case <-time.After(s.untilStale()):
		case <-s.done:
		}
	}
}

// isOpen reports whether the session has not been closed. s may be nil.
func (s *session) isOpen() bool {
	if s == nil {
		return false
	}
	select {
	case <-s.done:
		return false
	default:
		return true
	}
}

// send queues a frame without blocking. It reports false if the queue is full.
func (s *session) send(f frame) bool {
	s.mu.Lock()
	fits := len(s.queue)+headerSize+len(f.payload) <= maxQueued
	if fits {
		s.queue = f.appendTo(s.queue)
	}
	s.mu.Unlock()
	s.queued.Send()
	return fits
}

// handlers are the callbacks of a running session.
type handlers struct {
	// started is called when the session can be used: at the relay after the first frame, and at the
	// other end after the stream of frames is open, which has to be the first stream.
	started func()
	frame   func(frame)         // must not block or keep the payload
	stream  func(*yamux.Stream) // runs in a goroutine of its own
}

// run serves the session until it fails or is closed, and returns the cause. The end that dialed
// sends the first frame.
func (s *session) run(h handlers) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer s.close()
	tasks.Go(s.closeWhenDead)

	frames, err := s.frameStream()
	if err != nil {
		return err
	}
	reader := frameReader{r: bufio.NewReaderSize(frames, readBufferSize)}
	if !s.dialed {
		if _, err := reader.next(); err != nil { // a heartbeat
			return err
		}
		s.markReceived()
	}

	h.started()
	tasks.Go(func() { s.write(frames) })
	if s.mux != nil {
		tasks.Go(func() { s.acceptStreams(&tasks, h.stream) })
	}

	for {
		f, err := reader.next()
		if errors.Is(err, io.EOF) {
			return errors.New("the connection was closed")
		}
		if err != nil {
			return err
		}
		s.markReceived()
		h.frame(f)
	}
}

// acceptStreams handles each incoming stream in a goroutine of tasks, until the session ends.
func (s *session) acceptStreams(tasks *sync.WaitGroup, handle func(*yamux.Stream)) {
	for {
		stream, err := s.mux.AcceptStream()
		if err != nil {
			return
		}
		tasks.Go(func() { handle(stream) })
	}
}

// frameStream returns the stream that carries the session's frames.
func (s *session) frameStream() (io.ReadWriter, error) {
	switch {
	case s.mux == nil:
		return s.conn, nil
	case s.dialed:
		return s.mux.OpenStream()
	default:
		return s.mux.AcceptStream()
	}
}

// closeWhenDead closes the session once no frame has arrived for deadAfter.
func (s *session) closeWhenDead() {
	for left := deadAfter; left > 0; left = deadAfter - s.silence() {
		select {
		case <-time.After(left):
		case <-s.done:
			return
		}
	}
	s.close()
}

// write sends everything that is queued in one call, and a heartbeat when the session is idle.
func (s *session) write(w io.Writer) {
	defer s.close()
	idle := time.NewTimer(heartbeatInterval)
	defer idle.Stop()

	batch := frame{kind: kindHeartbeat}.appendTo(nil)
	for {
		if len(batch) > 0 {
			if _, err := w.Write(batch); err != nil {
				return
			}
			idle.Reset(heartbeatInterval)
		}

		select {
		case <-s.queued:
			s.mu.Lock()
			batch, s.queue = s.queue, batch[:0]
			s.mu.Unlock()
		case <-idle.C:
			batch = frame{kind: kindHeartbeat}.appendTo(batch[:0])
		case <-s.done:
			return
		}
	}
}
