package paths

import (
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

const saveRetryInterval = 10 * time.Second

// Restore continues with the routes from before a restart.
func (p *Paths) Restore(saved pair.Saved) {
	p.await(func(l *loop) {
		for id, route := range saved.Routes {
			l.state(id).Route = route
		}
		for id, hint := range saved.Hints {
			l.state(id).Hint = hint
		}
		for id, diversion := range saved.Diversions {
			l.state(id).Diversion = diversion
		}

		for id := range l.states {
			l.step(id, pair.Due{})
			l.review(id)
		}
		l.routesChanged = len(l.states) > 0
	})
}

// Saved returns the current routes. The caller must not modify them.
func (p *Paths) Saved() pair.Saved { return p.current.Load().Saved }

// SetHint records where the user has said that a node's control port is, as HOST:PORT. The address is
// used if the node proves its identity there, and no better one works. It is saved at once, because no
// peer could supply it again after a crash.
func (p *Paths) SetHint(id overlay.NodeID, hostport string) {
	p.await(func(l *loop) { l.step(id, pair.Hinted(hostport)) })

	saved := make(chan struct{})
	select {
	case p.saveNow <- saved:
		<-saved
	case <-p.life.Done():
	}
}

// keepSaved saves the routes until the loop has stopped, so that a restart does not interrupt their
// traffic. A slow disk does not delay the loop.
func (p *Paths) keepSaved(stopped <-chan struct{}) {
	var retry <-chan time.Time
	for {
		select {
		case <-p.unsaved:
			retry = p.save()
		case <-retry:
			retry = p.save()
		case saved := <-p.saveNow:
			retry = p.save()
			close(saved)
		case <-stopped:
			if len(p.unsaved) > 0 || retry != nil {
				p.save()
			}
			return
		}
	}
}

// save returns the timer for another attempt, or nil if none is needed.
func (p *Paths) save() <-chan time.Time {
	if p.cfg.Save == nil {
		return nil
	}
	if err := p.cfg.Save(p.Saved()); err != nil {
		lasting.Warn(p.cfg.Log, saveRetryInterval, "failed to save the routes to other nodes; retrying", "err", err)
		return time.After(saveRetryInterval)
	}
	return nil
}
