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

// link is the lab's end of the serial port to a host's agent.
type link struct {
	conn net.Conn

	mu      sync.Mutex // guards the fields below
	lastID  int
	waiting map[int]chan result // each channel receives one value
	boot    string              // the latest agent's boot_id, or "" before the first
	changed chan struct{}       // closed and replaced when boot or down changes
	down    error               // why the connection ended
}

// result is a command's response, or the reason why there is none.
type result struct {
	response
	err error
}

func newLink(conn net.Conn) *link {
	l := &link{conn: conn, waiting: map[int]chan result{}, changed: make(chan struct{})}
	go l.listen()
	return l
}

var errNewBoot = errors.New("the host has rebooted")

// listen reads responses until the connection ends.
func (l *link) listen() {
	lines := bufio.NewReader(l.conn)
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.down = errors.New("the host is off")
			l.failPending(l.down)
			return
		}
		var a response
		if json.Unmarshal(line, &a) != nil {
			continue // a partial line from a previous agent
		}
		l.mu.Lock()
		if a.ID == 0 && a.Boot != "" {
			l.boot = a.Boot
			l.failPending(errNewBoot)
		} else if c := l.waiting[a.ID]; c != nil {
			delete(l.waiting, a.ID)
			c <- result{response: a}
		}
		l.mu.Unlock()
	}
}

// failPending fails all pending requests. The caller must hold mu.
func (l *link) failPending(why error) {
	for _, c := range l.waiting {
		c <- result{err: why}
	}
	clear(l.waiting)
	close(l.changed)
	l.changed = make(chan struct{})
}

// state returns the current boot_id, a channel that is closed on the next change, and an error if
// the host is down.
func (l *link) state() (boot string, changed <-chan struct{}, down error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.boot, l.changed, l.down
}

// start sends a command and returns its ID and a channel for its result.
func (l *link) start(args []string) (int, <-chan result, error) {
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
	l.waiting[l.lastID] = c
	return l.lastID, c, nil
}

func (l *link) signal(id int, s unix.Signal) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.send(request{ID: id, Signal: s})
}

// send writes one line. The caller must hold mu.
func (l *link) send(r request) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	_, err = l.conn.Write(append(b, '\n'))
	return err
}
