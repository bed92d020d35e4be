package journal

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"
)

const (
	countFirst = time.Minute // until it is told how often a line came again, then twice that, …
	countLast  = time.Hour   // … and so on up to this
	maxCounted = 1024        // different lines; of more, those of one sentence count as the same
)

// repeats counts lines that say what another one has said a moment ago.
type repeats struct {
	mu    sync.Mutex
	lines map[string]*repeated
}

// repeated is a line that was passed on.
type repeated struct {
	again int           // how often it came since
	last  slog.Record   // of those
	wait  time.Duration // until that is told
}

// counts says whether a line is a repetition, which is counted and told of later. Who debugs gets
// all lines.
func (rs *repeats) counts(h handler, r slog.Record) bool {
	if r.Level < slog.LevelInfo {
		return false
	}
	whole := strings.Builder{}
	whole.WriteString(r.Message + "\x00" + h.with)
	r.Attrs(func(a slog.Attr) bool {
		whole.WriteString("\x00" + a.String())
		return true
	})
	key := whole.String()
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.lines[key] == nil && len(rs.lines) >= maxCounted {
		key = r.Message
	}
	l := rs.lines[key]
	if l != nil {
		l.again, l.last = l.again+1, r.Clone()
		return true
	}
	l = &repeated{wait: countFirst}
	rs.lines[key] = l
	time.AfterFunc(l.wait, func() { rs.tell(h, key, l) })
	return false
}

// tell passes on how often a line came again, or forgets one that did not.
func (rs *repeats) tell(h handler, key string, l *repeated) {
	rs.mu.Lock()
	r, again := l.last, l.again
	if again == 0 {
		delete(rs.lines, key)
	} else {
		l.again, l.wait = 0, min(2*l.wait, countLast)
		time.AfterFunc(l.wait, func() { rs.tell(h, key, l) })
	}
	rs.mu.Unlock()
	if again > 0 {
		r.AddAttrs(slog.Int("repeated", again))
		_ = h.pass(context.Background(), r)
	}
}
