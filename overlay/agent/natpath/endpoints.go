//go:build linux

package natpath

import (
	"cmp"
	"errors"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// WireGuard roams to the source of any valid packet, without a notification. For settleTime after a
// change, packets on the old path may still arrive, so the endpoints are checked more often.
const (
	repairInterval = 30 * time.Second // if no peer needs a path
	checkInterval  = 5 * time.Second
	settleTime     = 3 * time.Second
	settleInterval = 200 * time.Millisecond
	minCheckPause  = 50 * time.Millisecond

	// quietFailures is how many consecutive failures are retried quickly and without a warning. The
	// devices do not exist until the reconciler has created them.
	quietFailures = int(checkInterval / settleInterval)
)

// notePath applies a change of a link's path. The caller must hold mu.
func (p *Paths) notePath(id overlay.NodeID, device int, l *link) {
	direct := l.path.Direct()
	before := l.direct.Load()
	stillRelayed := before == nil && !direct.IsValid()
	if stillRelayed || before != nil && *before == direct {
		return
	}

	name := p.nodes[id].Name
	if direct.IsValid() {
		l.direct.Store(&direct)
		p.cfg.Log.Info("using a direct path to a peer", "node", name, "device", device, "addr", direct)
	} else {
		l.direct.Store(nil)
		p.cfg.Log.Info("the direct path to a peer failed; using the relay", "node", name, "device", device)
	}

	p.pathChanged = true
	p.recheck.Send()
}

// target says where a peer's endpoints belong: on its probed paths if it has any, or else at direct.
type target struct {
	probed *peer
	direct [2]netip.AddrPort
}

// writer makes every change to the endpoint of an existing peer. It has its own goroutine, because a
// userspace device may be slow to respond.
type writer struct {
	paths *Paths

	// previous holds the direct endpoint that each device's peers were meant to have at the last check.
	previous [2]map[datapath.PublicKey]netip.AddrPort
	// settling is the number of quick checks that remain. Unlike a deadline, it outlasts a host that stalls.
	settling int
	failures int
}

// run keeps the endpoints at their targets, and restarts crossed handshakes, until Paths is closed.
func (w *writer) run() {
	p, handshakes := w.paths, w.paths.cfg.Handshakes
	var nextCheck <-chan time.Time
	var earliest time.Time
	for {
		var nextPoll <-chan time.Time
		if due := handshakes.Due(); !due.IsZero() {
			nextPoll = time.After(time.Until(due))
		}

		select {
		case <-p.done:
			return
		case <-handshakes.Kernel.HandshakesBegun():
			handshakes.Begun(time.Now())
			p.recheck.Send() // the reconciler may have added the peer from an older plan
		case <-nextPoll:
			handshakes.Poll()
		case <-p.recheck:
			nextCheck = time.After(time.Until(earliest))
		case <-nextCheck:
			nextCheck = w.check()
			earliest = time.Now().Add(minCheckPause)
		}
	}
}

// check corrects the endpoints of both devices. It returns the timer of the next check, or nil if there
// are no peers.
func (w *writer) check() <-chan time.Time {
	p := w.paths
	p.mu.Lock()
	targets := p.targets
	if p.pathChanged {
		p.pathChanged, w.settling = false, int(settleTime/settleInterval)
	}
	p.mu.Unlock()

	if len(targets) == 0 {
		*w = writer{paths: p}
		return nil
	}

	err := errors.Join(w.checkDevice(0, targets), w.checkDevice(1, targets))
	if err == nil {
		w.failures = 0
	} else {
		w.failures++
	}
	if w.failures == quietFailures {
		p.cfg.Log.Warn("failed to set the endpoints of WireGuard peers; retrying", "err", err)
	}

	switch {
	case w.settling > 0:
		w.settling--
		return time.After(settleInterval)
	case err != nil && w.failures < quietFailures:
		return time.After(settleInterval)
	case err != nil || len(*p.peers.Load()) > 0:
		return time.After(checkInterval)
	}
	return wake.Tick(repairInterval)
}

func (w *writer) checkDevice(device int, targets map[netip.Addr]target) error {
	cfg := &w.paths.cfg
	checked := map[datapath.PublicKey]netip.AddrPort{}
	err := cfg.SetEndpoints(device, func(current datapath.WGSession) datapath.WGMove {
		target := targets[current.Address]
		if target.probed != nil {
			return datapath.WGMove{To: w.paths.probedEndpoint(target.probed, device, current.Endpoint)}
		}

		want := target.direct[device]
		checked[current.Key] = want
		if keepsEndpoint(current, want, w.previous[device][current.Key]) {
			return datapath.WGMove{}
		}
		cfg.Handshakes.Begun(time.Now())
		return datapath.WGMove{To: want, Greet: true}
	})
	if err == nil {
		w.previous[device] = checked
	}
	return err
}

// keepsEndpoint reports whether a peer that needs no path stays where it is. A peer that has roamed does,
// until its session expires or the wanted endpoint changes; see docs/dev/decisions/0098. previous is zero
// if it is not known, as after a restart.
func keepsEndpoint(current datapath.WGSession, want, previous netip.AddrPort) bool {
	switch {
	case !want.IsValid() || current.Endpoint == want:
		return true
	case previous.IsValid() && previous != want:
		return false
	case current.Endpoint.Addr().IsLoopback(): // a late packet from a relay socket, which is closed now
		return false
	case current.Endpoint.Addr() == want.Addr(): // the port is a NAT's mapping
		return current.Live || current.Handshaking
	}
	// Without previous, the peer may have moved rather than roamed. The wanted address works in either case.
	return current.Live && previous.IsValid()
}

// probedEndpoint returns a peer's direct path, or else its loopback socket. A direct endpoint that the
// device already has when it is first read is adopted as the path.
func (p *Paths) probedEndpoint(remote *peer, device int, current netip.AddrPort) netip.AddrPort {
	p.mu.Lock()
	defer p.mu.Unlock()

	l := remote.links[device]
	if !l.seen && current.Addr().IsGlobalUnicast() {
		l.path.Adopt(time.Now(), current)
		p.notePath(remote.id, device, l)
	}
	l.seen = true
	return cmp.Or(l.path.Direct(), l.addr)
}
