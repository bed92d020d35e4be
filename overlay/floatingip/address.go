package floatingip

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
)

const (
	locateEvery = 500 * time.Millisecond
	// probeTime is how long to wait for another machine to claim the address. RFC 5227 would wait
	// for seconds.
	probeTime = 45 * time.Millisecond
	// announceEvery is the longest interval between announcements. The interval starts at one
	// election.Tick and doubles.
	announceEvery = 10 * time.Second
	retryAfter    = 3 * time.Second // after a conflict or an error
	finishEvery   = 10 * time.Second
	finishTime    = time.Hour       // limit for draining connections after the address has moved
	unservedTime  = 5 * time.Second // without an active node, before that is reported
)

// phase is a node's progress in acquiring an address.
type phase int

const (
	idle    phase = iota
	probing       // elected, and checking for conflicts
	taking        // no conflict; programming the kernel
	holding
)

// address is the local state of a floating IP.
type address struct {
	overlay.FloatingAddress
	k *Keeper

	segment datapath.Segment // where it was last located
	absent  error            // why it cannot be located now
	located time.Time

	phase     phase
	since     time.Time          // when the phase began
	responder datapath.Responder // nil while idle
	answers   atomic.Bool        // the phase is holding; read by the responder
	announced time.Time
	vote      election.Vote

	held     time.Time // when last active here; zero if the kernel must not accept the address
	last     bool      // no other node is known to have been active since
	finished time.Time // when remaining connections were last checked
	served   time.Time // when any node was last known to be active

	lastErr   error // the last conflict or failure
	lastErrAt time.Time
}

// conflict is the MAC of another machine that uses the address.
type conflict datapath.MAC

func (c conflict) Error() string {
	return fmt.Sprintf("address conflict with MAC %s; remove the address from that machine, or use another address", datapath.MAC(c))
}

// advance runs the part of a step that precedes programming the kernel.
func (a *address) advance(self overlay.Node) {
	a.locate()
	var elected bool
	elected, a.vote = a.k.Candidate.Elected(a.Address)
	switch why := a.ineligible(self); {
	case why != "":
		a.release(why)
	case !elected:
		a.release("too few managers responded in time")
	case a.phase < taking:
		a.probe()
	}
	if a.phase == idle && a.vote.Held {
		a.last, a.served = false, time.Now()
	}
	if time.Since(a.lastErrAt) > 2*announceEvery {
		a.lastErr = nil
	}
	a.finish()
}

func (a *address) locate() {
	if time.Since(a.located) < locateEvery {
		return
	}
	s, err := a.k.Host.Locate(a.Address, a.Interface)
	a.located, a.absent = time.Now(), err
	if err == nil && s != a.segment {
		a.release("the interface changed")
		a.segment = s
	}
}

// ineligible returns why the node is not a candidate for the address, or "". A paused or draining
// node acquires no addresses, and a draining node releases its own once another node is on standby.
func (a *address) ineligible(self overlay.Node) string {
	switch {
	case !a.Selects(self):
		return "the node lacks the required labels"
	case a.absent != nil:
		return a.absent.Error()
	case a.phase == idle && a.lastErr != nil && time.Since(a.lastErrAt) < retryAfter:
		return a.lastErr.Error()
	case self.Availability == overlay.Drain && (a.vote.Standby ||
		a.phase == idle && time.Since(a.held) < retryAfter),
		self.Availability != overlay.Active && !a.last:
		return "the node's availability is " + string(self.Availability)
	}
	return ""
}

// probe checks the segment for a conflict, and moves to the next phase if there is none for
// probeTime.
func (a *address) probe() {
	if a.phase == idle {
		ip := a.Address
		r, err := a.k.Host.Respond(ip, a.segment, func() bool {
			elected, _ := a.k.Candidate.Elected(ip)
			return elected && a.answers.Load()
		})
		if err != nil {
			a.fail(err)
			return
		}
		a.phase, a.since, a.responder = probing, time.Now(), r
	}
	if mac, is := a.responder.Conflict(); is {
		a.last = false
		a.fail(conflict(mac))
	} else if time.Since(a.since) >= probeTime {
		a.phase, a.held = taking, time.Now()
	} else if err := a.responder.Probe(); err != nil {
		a.fail(err)
	}
}

// announce advertises the address repeatedly, because some switches and routers miss the first
// announcements. A conflict that appears later is reported, but the node keeps the address.
func (a *address) announce() {
	if elected, _ := a.k.Candidate.Elected(a.Address); !elected { // the votes expired meanwhile
		return
	}
	now, first := time.Now(), a.phase == taking
	a.held, a.served, a.last = now, now, true
	if first {
		a.phase, a.since, a.lastErr = holding, now, nil
		a.answers.Store(true)
	}
	if first || now.Sub(a.announced) >= min(a.announced.Sub(a.since), announceEvery) {
		a.announced = now
		if err := cmp.Or(a.responder.Announce(), a.responder.Probe()); err != nil {
			a.fail(err)
			return
		}
	}
	if first {
		a.logEvent("acquired floating IP", "taken", "interface", a.segment.Link)
	}
	if mac, is := a.responder.Conflict(); is {
		a.recordError(conflict(mac))
	}
}

// finish stops accepting packets for an address that has moved, once its connections have ended.
func (a *address) finish() {
	if a.held.IsZero() || a.last || a.phase != idle ||
		min(time.Since(a.held), time.Since(a.finished)) < finishEvery {
		return
	}
	a.finished = time.Now()
	has, err := a.k.Host.HasFlows(a.Address)
	if err == nil && !has || time.Since(a.held) > finishTime {
		a.held = time.Time{}
	}
}

// release stops answering for the address.
func (a *address) release(why string) {
	if a.phase == idle {
		return
	}
	if a.answers.Swap(false) {
		a.logEvent("released floating IP", "released", "reason", why)
	}
	a.responder.Close()
	a.phase, a.responder = idle, nil
}

// fail releases the address and leaves it to other nodes for retryAfter.
func (a *address) fail(err error) {
	a.recordError(err)
	a.release(err.Error())
}

func (a *address) recordError(err error) {
	if a.lastErr == nil || a.lastErr.Error() != err.Error() {
		a.k.Log.Warn("failed to serve floating IP", "address", a.Address, "err", err)
	}
	a.lastErr, a.lastErrAt = err, time.Now()
}

func (a *address) logEvent(sentence, action, key, value string) {
	a.k.Log.Info(sentence, journal.Event(event.Event{
		Kind: event.Address, Action: action, Name: a.Address.String(),
		Attributes: map[string]string{key: value},
	}))
}

func (a *address) accepts() bool { return !a.held.IsZero() && a.segment.LinkAddr.IsValid() }

func (a *address) inKernel() datapath.Floating {
	f := datapath.Floating{Address: a.Address, Segment: a.segment}
	if a.phase >= taking {
		f.Previous = a.vote.Former
	}
	return f
}

func (a *address) bid(self overlay.Node) election.Bid {
	why := a.ineligible(self)
	b := election.Bid{Stands: why == "", Holds: a.phase == holding, Last: a.last, Problem: why}
	if a.accepts() {
		b.Own, b.Ago = a.segment.LinkAddr, time.Since(a.held)
	}
	if a.lastErr != nil {
		b.Problem = a.lastErr.Error()
	}
	if c, is := a.lastErr.(conflict); is {
		b.InUseBy = datapath.MAC(c).String()
	}
	return b
}

// problem returns a problem that needs an operator's attention, or "".
func (a *address) problem() string {
	switch {
	case a.lastErr != nil:
		return a.lastErr.Error()
	case time.Since(a.served) > unservedTime:
		return "no known active node; it needs a majority of the managers and a node on its network; see `heddle address ls`"
	}
	return ""
}
