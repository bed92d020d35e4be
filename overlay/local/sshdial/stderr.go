package sshdial

import (
	"context"
	"strings"
	"sync"
	"time"
)

// messageDelay is how long a login may go on after a message before that is shown. A quick login's banner
// is noise, and the last words of a failed one are part of its error.
const messageDelay = 2 * time.Second

type messagesKey struct{}

// WithLoginMessages returns a context in which Dial and DialRollout call show as [Stderr] does.
func WithLoginMessages(ctx context.Context, show func(h Host, line string)) context.Context {
	return context.WithValue(ctx, messagesKey{}, show)
}

// Stderr keeps what ssh writes. A login may wait for the user to act on that, as Tailscale's waits for a visit to a URL.
type Stderr struct {
	// Show, if set, is called for each line after which the login keeps waiting.
	Show func(line string)

	mu    sync.Mutex
	text  []byte
	shown int
}

func (s *Stderr) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.text = append(s.text, b...)
	if end := len(s.text); s.Show != nil {
		time.AfterFunc(messageDelay, func() { s.showUpTo(end) })
	}
	return len(b), nil
}

func (s *Stderr) showUpTo(end int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Show == nil || end <= s.shown {
		return
	}
	for line := range strings.Lines(string(s.text[s.shown:])) {
		if line = strings.TrimSpace(line); line != "" {
			s.Show(line)
		}
	}
	s.shown = len(s.text)
}

// EndLogin ends the calls of Show, once the login has succeeded or failed.
func (s *Stderr) EndLogin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Show = nil
}

// String returns all that ssh has written.
func (s *Stderr) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return string(s.text)
}
