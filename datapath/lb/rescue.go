package lb

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
)

// Rescue moves the connection attempts that socket-level balancing has sent to the silent ones of some
// backends. It returns at once. The last Set must no longer use those backends.
func (l *Loop) Rescue(clients datapath.Clients, backends []datapath.FailedBackend) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range backends {
		if !b.Silent {
			continue
		}
		for _, p := range clients.Ports {
			l.silent[p.NS] = append(l.silent[p.NS], b.IPs...)
		}
		l.wake.Send()
	}
}

// continueRescues does one step of the rescues, and returns a channel that signals when the next is due.
func (l *Loop) continueRescues() <-chan time.Time {
	next, err := l.sockets.ContinueRescues()
	l.warnOfRescue(err)
	if next.IsZero() {
		return nil
	}
	return time.After(time.Until(next))
}

func (l *Loop) warnOfRescue(err error) {
	if err != nil {
		lasting.Warn(l.log, time.Minute, "failed to move connection attempts from an unreachable backend; they may time out", "err", err)
	}
}
