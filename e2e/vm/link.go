//go:build linux

package vm

import (
	"bufio"
	"encoding/json"
	"errors"
	"net"
	"sync"

	"golang.org/x/sys/unix"
)

// agentConn is the lab's end of the serial port to a host's agent.
type agentConn struct {
	conn net.Conn

	mu      sync.Mutex // guards the fields below
	lastID  int
	pending map[int]chan result // each channel receives one value
	bootID  string              // the latest agent's boot_id, or "" before the first
	changed chan struct{}       // closed and replaced when bootID or down changes
	down    error               // why the connection ended
}

// result is a command's response, or the reason why there is none.
type result struct {
	response
	err error
}

func newAgentConn(conn net.Conn) *agentConn {
	l := &agentConn{conn: conn, pending: map[int]chan result{}, changed: make(chan struct{})}
	go l.readLoop()
	return l
}

var (
	errRebooted = errors.New("the host has rebooted")
	errOff      = errors.New("the host is off")
)

// readLoop reads responses until the connection ends.
func (l *agentConn) readLoop() {
	defer l.conn.Close()
	lines := bufio.NewReader(l.conn)
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.down = errOff
			l.failPending(l.down)
			return
		}
		var resp response
		if json.Unmarshal(line, &resp) != nil {
			continue // a partial line from a previous agent
		}
		l.mu.Lock()
		if resp.ID == 0 && resp.Boot != "" {
			l.bootID = resp.Boot
			l.failPending(errRebooted)
		} else if c := l.pending[resp.ID]; c != nil {
			delete(l.pending, resp.ID)
			c <- result{response: resp}
		}
		l.mu.Unlock()
	}
}

// failPending fails all pending requests. The caller must hold mu.
func (l *agentConn) failPending(why error) {
	for _, c := range l.pending {
		c <- result{err: why}
	}
	clear(l.pending)
	close(l.changed)
	l.changed = make(chan struct{})
}

// state returns the current boot_id, a channel that is closed on the next change, and an error if
// the host is down.
func (l *agentConn) state() (boot string, changed <-chan struct{}, down error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bootID, l.changed, l.down
}

// start sends a command and returns its ID and a channel for its result.
func (l *agentConn) start(args []string) (int, <-chan result, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.down != nil {
		return 0, nil, l.down
	}
	l.lastID++
	c := make(chan result, 1)
	if err := l.send(request{ID: l.lastID, Args: args}); err != nil {
		return 0, nil, err
	}
	l.pending[l.lastID] = c
	return l.lastID, c, nil
}

func (l *agentConn) signal(id int, s unix.Signal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.send(request{ID: id, Signal: s})
}

// send writes one line. The caller must hold mu.
func (l *agentConn) send(r request) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	_, err = l.conn.Write(append(b, '\n'))
	return err
}
