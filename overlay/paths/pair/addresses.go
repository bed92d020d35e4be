package pair

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// headStart is how long a new peer's better addresses, or a lookup, may lag behind an address that
	// works. A join would otherwise wait until the silent ones time out.
	headStart = 300 * time.Millisecond

	nameInterval = 2 * time.Second // between lookups, while a peer with a name is not reached
)

// Prove connects to the peer's gossip port at an address and, unless Control is zero, to its control
// port. A router may forward only that one.
type Prove struct {
	request[Proof]
	Gossip, Control netip.AddrPort
}

// Proof is the result of Prove.
type Proof struct {
	Result    Result
	RoundTrip time.Duration
}

// round probes all candidate addresses of a peer, and moves the route to the best.
type round struct {
	*check
	record    overlay.NodeRecord // the peer's, when the round began
	hadRecord bool
	isNew     bool                  // the peer has no route yet, and its assumed one is doubtful
	results   map[Candidate]*Result // nil while the probe is in progress

	namesDue  time.Time // when it stops waiting for lookups
	choiceDue time.Time // when it uses the best address so far
}

func (c *check) probeAddresses() {
	c.lookUpNames()
	c.round = &round{
		check:     c,
		record:    c.Peer,
		hadRecord: c.HasRecord,
		isNew:     !c.probedRecord && c.Route == Route{} && c.NeedsProbe(),
		results:   map[Candidate]*Result{},
		namesDue:  c.now.Add(headStart),
	}
}

func (r *round) advance() {
	gotRecord := r.HasRecord && !r.hadRecord // it may have the only address that works
	hasMoved := r.hadRecord && HasMoved(r.record, r.Peer)
	if gotRecord || hasMoved {
		r.probeAddresses()
		r.watch.round.advance()
		return
	}

	attempts, complete := r.attempts()
	if r.hasPassed(r.namesDue) || !r.host.pending && !r.hint.pending {
		r.namesDue = time.Time{}
	}

	switch {
	case complete && r.namesDue.IsZero():
		r.watch.round = nil
		r.best, r.probed, r.probedRecord = Best(attempts), true, r.hadRecord
		r.change(r.WithAddress(attempts))
		r.afterAddresses()
	case r.hasPassed(r.choiceDue):
		r.choiceDue = time.Time{}
		r.change(r.WithAddress(attempts))
	}
}

// attempts returns the results so far, and probes the candidates that are new.
func (r *round) attempts() (all []Attempt, complete bool) {
	_, hintPort := splitHint(r.Hint)
	complete = true
	for _, at := range r.Candidates(Resolved{Host: r.host.addrs, Hint: r.hint.addrs, HintPort: hintPort}) {
		result, begun := r.results[at]
		if !begun {
			r.prove(at)
		}
		if result == nil {
			result, complete = new(Silent), false
		}
		all = append(all, Attempt{Candidate: at, Result: *result})
	}
	return all, complete
}

func (r *round) prove(at Candidate) {
	probe := Prove{Gossip: netip.AddrPortFrom(at.Addr, r.Peer.Gossip.Port())}
	gossipFailed := r.probed && r.best != Proven && r.best != Busy
	if at.ControlPort != 0 {
		probe.Control = netip.AddrPortFrom(at.Addr, at.ControlPort)
	} else if r.ControlOnly || gossipFailed && !r.Peer.NATed() {
		probe.Control = netip.AddrPortFrom(at.Addr, r.Peer.Control.Port())
	}

	r.results[at] = nil
	probe.then = func(proof Proof) {
		r.results[at] = &proof.Result
		if r.isNew && proof.Result >= ProvenControl {
			r.isNew, r.choiceDue = false, r.now.Add(headStart+proof.RoundTrip)
		}
	}
	r.do(probe)
}

// LookUp resolves a name or a numeric address. Its result is sorted, and empty after a failure.
type LookUp struct {
	request[[]netip.Addr]
	Host string
}

// name holds the last addresses of one of the peer's names. Lookups run beside the checks, so a slow
// name server does not delay the probes of known addresses.
type name struct {
	addrs   []netip.Addr
	pending bool
	next    time.Time // when to look it up again; zero while pending, or if there is no such name
}

func (w *watch) lookUpNames() {
	var hint string
	if w.HasNames() {
		hint, _ = splitHint(w.Hint)
	}
	w.lookUp(&w.host, w.Peer.Host)
	w.lookUp(&w.hint, hint)
}

func (w *watch) lookUp(n *name, host string) {
	if n.pending {
		return
	}
	if host == "" {
		*n = name{}
		return
	}

	n.pending, n.next = true, time.Time{}
	w.do(LookUp{Host: host, request: then(func(addrs []netip.Addr) {
		// Some names have other addresses in each reply, which must not keep a working route in doubt.
		mayHelp := !w.reached() || len(n.addrs) == 0
		if w.round == nil && mayHelp && !slices.Equal(addrs, n.addrs) {
			w.doubts |= News
		}
		*n = name{addrs: addrs, next: w.now.Add(nameInterval)}
	})})
}

// nextLookup returns when the names are due between two checks, or the zero value.
func (w *watch) nextLookup() time.Time {
	if w.reached() {
		return time.Time{}
	}
	return Earliest(w.host.next, w.hint.next)
}

// splitHint splits HOST:PORT. It returns zero values for anything else.
func splitHint(hint string) (host string, port uint16) {
	colon := strings.LastIndexByte(hint, ':')
	number, err := strconv.ParseUint(hint[colon+1:], 10, 16)
	if colon < 0 || err != nil {
		return "", 0
	}
	return strings.Trim(hint[:colon], "[]"), uint16(number)
}
