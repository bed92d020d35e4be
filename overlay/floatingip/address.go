package floatingip

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shortage"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/access"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
	"github.com/heddle-net/heddle/overlay/floatingip/election"
	"github.com/heddle-net/heddle/overlay/problem"
)

const (
	locateEvery = 500 * time.Millisecond
	// probeTime is how long to wait for another machine to claim the address. RFC 5227 would wait
	// for seconds.
	probeTime = 45 * time.Millisecond
	minProbes = 3 // in that time, which may pass while the daemon is paused or cannot send
	// announceEvery is the longest interval between announcements. The interval starts at one
	// election.Tick and doubles.
	announceEvery      = 10 * time.Second
	retryAfter         = 3 * time.Second // after a conflict or an error
	drainCheckInterval = 10 * time.Second
	maxDrainTime       = time.Hour       // limit for draining connections after the address has moved
	unservedTimeout    = 5 * time.Second // without an active node, before that is reported
)

// phase is a node's progress in acquiring an address.
type phase int

const (
	idle      phase = iota
	probing         // elected, and checking for conflicts
	acquiring       // no conflict; programming the kernel
	active
)

// address is the local state of a floating IP.
type address struct {
	overlay.FloatingAddress
	keeper *Keeper

	gatewayErr error // why the node leaves the address to nodes that can serve its egress IPs

	segment   datapath.Segment // where it was last located
	locateErr error            // why it cannot be located now
	locatedAt time.Time

	phase       phase
	phaseSince  time.Time          // when the phase began
	probes      int                // sent in the phase probing
	responder   datapath.Responder // nil while idle
	answering   atomic.Bool        // the phase is active; read by the responder
	announcedAt time.Time
	vote        election.Vote

	lastActive    time.Time // when last active here; zero if the kernel must not accept the address
	wasLastActive bool      // no other node is known to have been active since
	flowsChecked  time.Time // when remaining connections were last checked
	lastServed    time.Time // when any node was last known to be active

	lastErr   error // the last conflict or failure
	lastErrAt time.Time
}

// conflict is the MAC of another machine that uses the address.
type conflict datapath.MAC

func (c conflict) Error() string {
	return fmt.Sprintf(
		"address conflict with MAC %s; remove the address from that machine, or use another address", datapath.MAC(c))
}

// advance runs the part of a step that precedes programming the kernel.
func (a *address) advance(self overlay.Node) {
	a.locate()

	var elected bool
	elected, a.vote = a.keeper.Candidate.Elected(a.Address)
	switch reason := a.ineligible(self); {
	case reason != "":
		a.release(reason)
	case !elected:
		a.release("too few managers responded in time")
	case a.phase < acquiring:
		a.probe()
	}

	if a.phase == idle && a.vote.OtherActive {
		a.wasLastActive = false
		a.lastServed = time.Now()
	}
	if time.Since(a.lastErrAt) > 2*announceEvery {
		a.lastErr = nil
	}
	a.finishDrain()
}

// locate finds the address's segment, at most once per locateEvery.
func (a *address) locate() {
	if time.Since(a.locatedAt) < locateEvery {
		return
	}

	segment, err := a.keeper.Host.Locate(a.Address, a.Interface)
	a.locatedAt = time.Now()
	if wasLocated := a.segment.LinkAddr.IsValid(); wasLocated && shortage.Is(err) {
		return
	}

	a.locateErr = err
	if err == nil && segment != a.segment {
		a.release("the interface changed")
		a.segment = segment
	}
}

// ineligible returns why the node is not a candidate for the address, or "".
func (a *address) ineligible(self overlay.Node) string {
	switch {
	case !a.Selects(self):
		return "the node lacks the required labels"
	case a.gatewayErr != nil:
		return a.gatewayErr.Error()
	case a.locateErr != nil:
		return a.locateErr.Error()
	case a.phase == idle && a.lastErr != nil && time.Since(a.lastErrAt) < retryAfter:
		return a.lastErr.Error()
	case a.isExcludedBy(self.Availability):
		return "the node's availability is " + string(self.Availability)
	}
	return ""
}

// isExcludedBy reports whether the node's availability keeps it from serving the address. A paused or
// draining node acquires no addresses, and a draining node releases its own once another node is on
// standby.
func (a *address) isExcludedBy(availability overlay.Availability) bool {
	if availability == overlay.Active {
		return false
	}
	if !a.wasLastActive {
		return true
	}
	justReleased := a.phase == idle && time.Since(a.lastActive) < retryAfter
	return availability == overlay.Drain && (a.vote.Standby || justReleased)
}

// checkGateway returns an error if the node cannot be the gateway of the egress IPs that use a
// floating IP. It returns nil if no other node can either, so that published ports keep the address.
func checkGateway(state *overlay.ClusterState, a overlay.FloatingAddress, self overlay.NodeID) error {
	err := checkEgressIPs(state, a, state.Nodes[self])
	if err == nil {
		return nil
	}

	for _, other := range state.Nodes {
		if a.Selects(other) && checkEgressIPs(state, a, other) == nil {
			return err
		}
	}
	return nil
}

// checkEgressIPs returns an error if a node cannot be the gateway of an egress IP that uses a floating IP.
func checkEgressIPs(state *overlay.ClusterState, a overlay.FloatingAddress, node overlay.Node) error {
	for _, e := range state.EgressIPs {
		network, ok := state.Network(e.Network)
		if !ok || !e.UsesFloatingIP(a.Address) {
			continue
		}
		if err := access.CheckGateway(network, node); err != nil {
			return fmt.Errorf("cannot be the gateway of egress IP %s: %w", e.Name, err)
		}
	}
	return nil
}

// probe checks the segment for a conflict, and moves to the next phase if there is none for
// probeTime.
func (a *address) probe() {
	if a.phase == idle {
		if err := a.startProbing(); err != nil {
			a.fail(err)
			return
		}
	}

	if mac, ok := a.responder.Conflict(); ok {
		a.wasLastActive = false
		a.fail(conflict(mac))
		return
	}
	if time.Since(a.phaseSince) >= probeTime && a.probes >= minProbes {
		a.phase = acquiring
		a.lastActive = time.Now()
		return
	}
	if err := a.responder.Probe(); err == nil {
		a.probes++
	} else if !shortage.Is(err) || time.Since(a.phaseSince) >= retryAfter {
		a.fail(err)
	}
}

// startProbing opens the responder, which stays silent until the node is active.
func (a *address) startProbing() error {
	ip := a.Address // mayAnswer runs in the responder's goroutine
	mayAnswer := func() bool {
		elected, _ := a.keeper.Candidate.Elected(ip)
		return elected && a.answering.Load()
	}
	responder, err := a.keeper.Host.Respond(ip, a.segment, mayAnswer)
	if err != nil {
		return err
	}

	a.phase, a.probes = probing, 0
	a.phaseSince = time.Now()
	a.responder = responder
	return nil
}

// announce advertises the address repeatedly, because some switches and routers miss the first
// announcements. A conflict that appears later is reported, but the node keeps the address.
func (a *address) announce() {
	if elected, _ := a.keeper.Candidate.Elected(a.Address); !elected { // the votes expired meanwhile
		return
	}

	now := time.Now()
	a.lastActive, a.lastServed = now, now
	a.wasLastActive = true
	isFirst := a.phase == acquiring
	if isFirst {
		a.phase = active
		a.phaseSince = now
		a.lastErr = nil
		a.answering.Store(true)
	}

	interval := min(a.announcedAt.Sub(a.phaseSince), announceEvery) // doubles with each announcement
	if isFirst || now.Sub(a.announcedAt) >= interval {
		a.announcedAt = now
		if err := cmp.Or(a.responder.Announce(), a.responder.Probe()); err != nil && !shortage.Is(err) {
			a.fail(err)
			return
		}
	}

	if isFirst {
		a.logEvent("acquired floating IP", "taken", "interface", a.segment.Link)
	}
	if mac, ok := a.responder.Conflict(); ok {
		a.recordError(conflict(mac))
	}
}

// finishDrain stops accepting packets for an address that has moved, once its connections have ended.
func (a *address) finishDrain() {
	isDraining := a.phase == idle && !a.lastActive.IsZero() && !a.wasLastActive
	if !isDraining || min(time.Since(a.lastActive), time.Since(a.flowsChecked)) < drainCheckInterval {
		return
	}

	a.flowsChecked = time.Now()
	hasFlows, err := a.keeper.Host.HasFlows(a.Address)
	drained := err == nil && !hasFlows
	if drained || time.Since(a.lastActive) > maxDrainTime {
		a.lastActive = time.Time{}
	}
}

// release stops answering for the address.
func (a *address) release(reason string) {
	if a.phase == idle {
		return
	}

	if a.answering.Swap(false) {
		a.logEvent("released floating IP", "released", "reason", reason)
	}
	a.responder.Close()
	a.responder = nil
	a.phase = idle
}

// fail releases the address and leaves it to other nodes for retryAfter.
func (a *address) fail(err error) {
	a.recordError(err)
	a.release(err.Error())
}

func (a *address) recordError(err error) {
	if a.lastErr == nil || a.lastErr.Error() != err.Error() {
		a.keeper.Log.Warn("failed to serve floating IP", "address", a.Address, "err", err)
	}
	a.lastErr, a.lastErrAt = err, time.Now()
}

func (a *address) logEvent(message, action, key, value string) {
	a.keeper.Log.Info(message, journal.Event(event.Event{
		Kind:       event.Address,
		Action:     action,
		Name:       a.Address.String(),
		Attributes: map[string]string{key: value},
	}))
}

// accepts reports whether the kernel must accept the address's packets, which includes while it drains.
func (a *address) accepts() bool { return !a.lastActive.IsZero() && a.segment.LinkAddr.IsValid() }

func (a *address) kernelConfig() datapath.Floating {
	f := datapath.Floating{Address: a.Address, Segment: a.segment}
	if a.phase >= acquiring {
		f.Previous = a.vote.Previous
	}
	return f
}

// bid returns the node's status for the election.
func (a *address) bid(self overlay.Node) election.Bid {
	reason := a.ineligible(self)
	b := election.Bid{
		Candidate:     reason == "",
		Active:        a.phase == active,
		WasLastActive: a.wasLastActive,
		Problem:       reason,
	}

	if a.accepts() {
		b.LinkAddr = a.segment.LinkAddr
		b.SinceActive = time.Since(a.lastActive)
	}
	if a.lastErr != nil {
		b.Problem = a.lastErr.Error()
	}
	if c, ok := a.lastErr.(conflict); ok {
		b.InUseBy = datapath.MAC(c).String()
	}
	return b
}

// problems returns what needs an operator's attention.
func (a *address) problems() []problem.Problem {
	switch {
	case a.lastErr != nil:
		return problem.FromMessages(problem.FloatingIP, problem.Subject{}, fmt.Sprintf("floating IP %s: %v", a.Address, a.lastErr))
	case time.Since(a.lastServed) > unservedTimeout:
		return []problem.Problem{problem.New(problem.FloatingIP, problem.Subject{}, "floating IP %s: no known active node", a.Address).
			Fix("it needs a majority of the managers and a node on its network; see `heddle address ls`")}
	}
	return nil
}
