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
	// for another machine to say that it has the address; RFC 5227 would wait for seconds
	probeTime = 45 * time.Millisecond
	// between announcements in the end; the first ones follow each other at a Tick, two, four…
	announceEvery = 10 * time.Second
	retryAfter    = 3 * time.Second // a conflict or an error
	finishEvery   = 10 * time.Second
	finishTime    = time.Hour       // for connections at a node that holds the address no more
	unservedTime  = 5 * time.Second // without a holder, after which that is a problem
)

// phase is how far a node is with holding an address.
type phase int

const (
	idle    phase = iota
	probing       // it is elected, and asks who has the address
	taking        // nobody has; the kernel is written
	holding
)

// address is a floating address on this node.
type address struct {
	overlay.FloatingAddress
	k *Keeper

	segment datapath.Segment // where it was found last
	absent  error            // why it is not there now
	located time.Time

	phase     phase
	since     time.Time          // of the phase
	responder datapath.Responder // nil while idle
	answers   atomic.Bool        // it is holding, for the responder
	announced time.Time
	told      election.Vote

	held     time.Time // last; zero when the kernel is to take no packets for it
	last     bool      // no other node is known to have held it since
	finished time.Time // when it was last looked for connections
	served   time.Time // when any node was last known to hold it

	trouble  error // a conflict, or what has failed
	troubled time.Time
}

// conflict is another machine that answers for the address.
type conflict datapath.MAC

func (c conflict) Error() string {
	return fmt.Sprintf("the machine with the MAC %s answers for it; take it from there, or use another address", datapath.MAC(c))
}

// advance does what comes before the kernel is written.
func (a *address) advance(self overlay.Node) {
	a.locate()
	var elected bool
	elected, a.told = a.k.Candidate.Elected(a.Address)
	switch why := a.unfit(self); {
	case why != "":
		a.release(why)
	case !elected:
		a.release("too few managers have answered in time")
	case a.phase < taking:
		a.probe()
	}
	if a.phase == idle && a.told.Held {
		a.last, a.served = false, time.Now()
	}
	if time.Since(a.troubled) > 2*announceEvery {
		a.trouble = nil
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
		a.release("its link has changed")
		a.segment = s
	}
}

// unfit says why the node does not stand for the address, or is "". One that is not active takes
// none, and if drained gives up its own as soon as another would take it.
func (a *address) unfit(self overlay.Node) string {
	switch {
	case !a.Selects(self):
		return "the node lacks its labels"
	case a.absent != nil:
		return a.absent.Error()
	case a.phase == idle && a.trouble != nil && time.Since(a.troubled) < retryAfter:
		return a.trouble.Error()
	case self.Availability == overlay.Drain && (a.told.Standby ||
		a.phase == idle && time.Since(a.held) < retryAfter),
		self.Availability != overlay.Active && !a.last:
		return "the node's availability is " + string(self.Availability)
	}
	return ""
}

// probe asks the segment for the address, and goes on when nobody has answered for a while.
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
	if mac, is := a.responder.Rival(); is {
		a.last = false
		a.fail(conflict(mac))
	} else if time.Since(a.since) >= probeTime {
		a.phase, a.held = taking, time.Now()
	} else if err := a.responder.Probe(); err != nil {
		a.fail(err)
	}
}

// announce says that the node has the address, again and again: some switches and routers overlook
// the first times. Another machine that comes later is told of, but not given way to.
func (a *address) announce() {
	if elected, _ := a.k.Candidate.Elected(a.Address); !elected { // the kernel took its time
		return
	}
	now, first := time.Now(), a.phase == taking
	a.held, a.served, a.last = now, now, true
	if first {
		a.phase, a.since, a.trouble = holding, now, nil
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
		a.tell("this node holds a floating address", "taken", "interface", a.segment.Link)
	}
	if mac, is := a.responder.Rival(); is {
		a.note(conflict(mac))
	}
}

// finish lets the kernel forget an address that has moved on, when its connections have ended.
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

// release ends the answering.
func (a *address) release(why string) {
	if a.phase == idle {
		return
	}
	if a.answers.Swap(false) {
		a.tell("this node holds a floating address no more", "released", "reason", why)
	}
	a.responder.Close()
	a.phase, a.responder = idle, nil
}

// fail leaves the address to other nodes for a while.
func (a *address) fail(err error) {
	a.note(err)
	a.release(err.Error())
}

func (a *address) note(err error) {
	if a.trouble == nil || a.trouble.Error() != err.Error() {
		a.k.Log.Warn("trouble with a floating address", "address", a.Address, "err", err)
	}
	a.trouble, a.troubled = err, time.Now()
}

func (a *address) tell(sentence, action, key, value string) {
	a.k.Log.Info(sentence, journal.Event(event.Event{
		Kind: event.Address, Action: action, Name: a.Address.String(),
		Attributes: map[string]string{key: value},
	}))
}

func (a *address) accepts() bool { return !a.held.IsZero() && a.segment.Own.IsValid() }

func (a *address) inKernel() datapath.Floating {
	f := datapath.Floating{Address: a.Address, Segment: a.segment}
	if a.phase >= taking {
		f.Former = a.told.Former
	}
	return f
}

func (a *address) bid(self overlay.Node) election.Bid {
	why := a.unfit(self)
	b := election.Bid{Stands: why == "", Holds: a.phase == holding, Last: a.last, Problem: why}
	if a.accepts() {
		b.Own, b.Ago = a.segment.Own, time.Since(a.held)
	}
	if a.trouble != nil {
		b.Problem = a.trouble.Error()
	}
	if c, is := a.trouble.(conflict); is {
		b.InUseBy = datapath.MAC(c).String()
	}
	return b
}

// problem is what an operator should do something about, or "".
func (a *address) problem() string {
	switch {
	case a.trouble != nil:
		return a.trouble.Error()
	case time.Since(a.served) > unservedTime:
		return "no node is known to hold it; it needs most of the managers, and a node on its network: see `heddle address ls`"
	}
	return ""
}
