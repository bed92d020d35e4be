//go:build linux

package tunnel

import (
	"cmp"
	"errors"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/plan"
)

// WireGuard roams to the source of any valid packet, without a notification. For settleTime after a
// change, packets on the old path may still arrive, so the endpoints are checked more often.
const (
	repairInterval = 30 * time.Second // if no peer needs a path
	checkInterval  = 5 * time.Second
	settleTime     = 3 * time.Second
	settleInterval = 200 * time.Millisecond
	minCheckPause  = 50 * time.Millisecond
	hostInterval   = time.Second // see followHost

	// quietFailures is how many consecutive failures are retried quickly and without a warning. The
	// devices do not exist until the reconciler has created them.
	quietFailures = int(checkInterval / settleInterval)
)

// UseEndpoint carries out the choice of a path.
func (t *Tunnels) UseEndpoint(id overlay.NodeID, choice pair.UseEndpoint) {
	t.mu.Lock()
	defer t.mu.Unlock()
	remote := t.peer(id)
	if remote == nil {
		return
	}

	if l := remote.links[choice.Device]; choice.Direct.IsValid() {
		l.direct.Store(&choice.Direct)
	} else {
		l.direct.Store(nil)
	}
	t.pathChanged = true
	t.recheck.Send()
}

// target says where a peer's endpoints belong: on its probed paths if it has any, or else at direct.
type target struct {
	probed *peer
	direct [2]netip.AddrPort
}

// writer makes every change to the endpoint of an existing peer. It has its own goroutine, because a
// userspace device may be slow to respond.
type writer struct {
	tunnels    *Tunnels
	handshakes *handshakeWatcher
	addrsRead  time.Time

	// previous holds the direct endpoint that each device's peers were meant to have at the last check.
	previous [2]map[datapath.PublicKey]netip.AddrPort
	// settling is the number of quick checks that remain. Unlike a deadline, it outlasts a host that stalls.
	settling int
	failures int
}

func newWriter(t *Tunnels) *writer {
	c := t.cfg
	return &writer{
		tunnels:    t,
		handshakes: &handshakeWatcher{Kernel: c.Kernel, NS: plan.TunnelsNS(), RoundTrip: c.RoundTrip, Log: c.Log},
	}
}

// run keeps the endpoints at their targets, and restarts crossed handshakes, until Tunnels is closed.
func (w *writer) run() {
	t, handshakes := w.tunnels, w.handshakes
	defer t.setInband(nil)

	var nextCheck <-chan time.Time
	var earliest time.Time
	for {
		var nextPoll <-chan time.Time
		if due := handshakes.Due(); !due.IsZero() {
			nextPoll = time.After(time.Until(due))
		}

		select {
		case <-t.done:
			return
		case <-handshakes.Kernel.HandshakesBegun():
			handshakes.Begun(time.Now())
			t.recheck.Send() // the reconciler may have added the peer from an older plan
		case <-nextPoll:
			handshakes.Poll()
		case <-t.recheck:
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
	t := w.tunnels
	t.mu.Lock()
	targets, cluster := t.targets, t.nodes[t.cfg.Self].Cluster
	if t.pathChanged {
		t.pathChanged, w.settling = false, int(settleTime/settleInterval)
	}
	t.mu.Unlock()

	isListening := w.followHost(overlay.InnerAddr(cluster, t.cfg.Self))
	if len(targets) == 0 {
		*w = writer{tunnels: t, handshakes: w.handshakes}
		return nil
	}

	err := errors.Join(w.checkDevice(0, targets), w.checkDevice(1, targets))
	if err == nil {
		w.failures = 0
	} else {
		w.failures++
	}
	if err != nil {
		lasting.WarnIf(w.failures == quietFailures, t.cfg.Log, checkInterval, "failed to set the endpoints of WireGuard peers; retrying", "err", err)
	}

	switch {
	case w.settling > 0:
		w.settling--
		return time.After(settleInterval)
	case err != nil && w.failures < quietFailures:
		return time.After(settleInterval)
	case !isListening:
		return time.After(hostInterval)
	case err != nil || len(*t.peers.Load()) > 0:
		return time.After(checkInterval)
	}
	return wake.Tick(repairInterval)
}

// followHost keeps the local addresses current and the sockets inside WireGuard open, while a peer needs
// a path. It reports false if it must be repeated soon.
func (w *writer) followHost(inner netip.Addr) bool {
	t := w.tunnels
	if len(*t.peers.Load()) == 0 {
		t.setInband(nil)
		return true
	}

	if time.Since(w.addrsRead) >= hostInterval {
		addrs := t.cfg.Addrs()
		t.mu.Lock()
		t.localAddrs, w.addrsRead = addrs, time.Now()
		t.mu.Unlock()
	}

	err := t.followNamespace(inner)
	if err != nil { // the reconciler may not have created it yet
		t.setInband(nil)
		t.cfg.Log.Debug("failed to listen inside WireGuard; retrying", "err", err)
	}
	return err == nil
}

func (w *writer) checkDevice(device int, targets map[netip.Addr]target) error {
	checked := map[datapath.PublicKey]netip.AddrPort{}
	err := w.tunnels.cfg.Kernel.SetEndpoints(plan.TunnelsNS(), plan.DeviceLink(device), func(current datapath.WGSession) datapath.WGMove {
		target := targets[current.Address]
		if target.probed != nil {
			return datapath.WGMove{To: w.tunnels.probedEndpoint(target.probed, device, current.Endpoint)}
		}

		want := target.direct[device]
		checked[current.Key] = want
		if keepsEndpoint(current, want, w.previous[device][current.Key]) {
			return datapath.WGMove{}
		}
		w.handshakes.Begun(time.Now())
		return datapath.WGMove{To: want, Greet: true}
	})
	if err == nil {
		w.previous[device] = checked
	}
	return err
}

// keepsEndpoint reports whether a peer that needs no path stays where it is. A peer that has roamed does,
// until its session expires or the wanted endpoint changes; see ../DESIGN.md. previous is zero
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
func (t *Tunnels) probedEndpoint(remote *peer, device int, current netip.AddrPort) netip.AddrPort {
	l := remote.links[device]
	if !l.seen && current.Addr().IsGlobalUnicast() && l.direct.CompareAndSwap(nil, &current) {
		t.cfg.Observe(remote.id, pair.Adopted{Device: device, Direct: current})
	}
	l.seen = true
	return *cmp.Or(l.direct.Load(), &l.addr)
}
