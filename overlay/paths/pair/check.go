package pair

import (
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// noPathTime is how long a member must fail every probe before it is suspended.
	noPathTime = 6 * time.Second
	// relayGrace is how long both nodes get to connect to a relay before another one is tried.
	relayGrace = 8 * time.Second
)

// FetchRecord gets the record of a peer that cannot deliver it from another member.
type FetchRecord struct{ request[struct{}] }

// Rerouted reports that a check has found another way to the peer.
type Rerouted struct{ action }

// Suspend reports that the peer's host has not responded by any route for a while.
type Suspend struct {
	action
	Since time.Time
}

// check probes a route, and changes it if another one works. Its methods are in the order of its
// steps. Each continues with a later one, or calls finish.
type check struct {
	*watch
	why          Doubt
	confirms     bool // the previous check found only a detour
	failingSince time.Time
}

func (c *check) begin() {
	switch {
	case !c.Peer.Gossip.IsValid() || c.Removed || !c.IsMember && c.HasOneRoute():
		c.finish(assumed)
	case c.IsPlain() && c.why&NoConnection == 0 && !c.confirms:
		c.askDirectly(func() { c.finish(assumed) }, c.probeAddresses)
	case !c.probed && c.why == News && c.IsOnlyAddresses(): // it was proven before a restart
		c.askDirectly(func() {
			c.best, c.probed, c.probedRecord = Proven, true, true
			c.finish(settled)
		}, c.probeAddresses)
	default:
		c.probeAddresses()
	}
}

// askDirectly tests whether packets pass between the addresses that the nodes have for each other.
func (c *check) askDirectly(ifReplied, otherwise func()) {
	c.ask(ByDirect, "", func(replied bool) {
		if replied {
			ifReplied()
		} else {
			otherwise()
		}
	})
}

// reached reports whether the peer has proven an address.
func (w *watch) reached() bool { return w.best >= ProvenControl }

// afterAddresses follows probeAddresses.
func (c *check) afterAddresses() {
	switch {
	case !c.HasRecord && !c.reached() && c.IsMember: // the record may have other addresses
		c.do(FetchRecord{then(func(struct{}) { c.finish(unanswered) })})
	case !c.Negotiates() && (c.reached() || c.Peer.NATed()):
		c.settle()
	case !c.Negotiates():
		c.giveUp()
	case c.reached():
		c.askDirectly(c.useDirect, c.findDetour)
	default:
		c.findDetour()
	}
}

func (c *check) useDirect() {
	c.badRelays = nil
	c.change(c.AsDirect())
	c.settle()
}

// findDetour tests whether the peer responds through WireGuard or a connected relay.
func (c *check) findDetour() {
	if c.best == Busy && c.IsDirect() { // an overloaded peer would be no faster by a detour
		c.finish(unanswered)
		return
	}

	c.ask(ByDetour, "", func(works bool) {
		if works && c.Relay == "" {
			c.useDetour("")
			return
		}
		if !works && c.Relay != "" && c.now.Sub(c.relayChosen) > relayGrace {
			c.badRelays = append(c.badRelays, c.Relay)
		}
		c.findRelay(works)
	})
}

func (c *check) findRelay(detourWorks bool) {
	choose := func(relay overlay.NodeID) {
		switch {
		case relay != "":
			c.useDetour(relay)
		case detourWorks:
			c.useDetour(c.Relay)
		default:
			c.badRelays = nil
			c.giveUp()
		}
	}

	// If no member reaches the peer, asking them would only add to the load of a partition.
	if !c.IsMember && !c.reached() {
		choose("")
		return
	}
	c.do(FindRelay{request: then(choose), Skip: slices.Clone(c.badRelays), OrPeer: c.reached() && !detourWorks})
}

// useDetour makes the route indirect, and then tells the peer which relay to connect to. In the other
// order, the peer could still get a reply to a direct probe, and would drop the relay again.
func (c *check) useDetour(relay overlay.NodeID) {
	// The peer may have started between the direct probes and the search, so repeat both.
	if getsWorse := c.IsDirect() || c.HasAddress() && !c.reached(); getsWorse && !c.confirms {
		c.do(EndTurn{})
		c.queue(true)
		return
	}

	if relay != c.Relay {
		c.relayChosen = c.now
	}
	c.change(c.AsDetour(relay, c.reached()))

	conclude := func(agreed bool) {
		if agreed && c.HasNAT() && !c.Unreached { // no better route is to be expected
			c.settle()
		} else {
			c.finish(detoured)
		}
	}
	if isThirdNode := relay != "" && relay != c.Peer.Node; isThirdNode {
		c.ask(ByChosen, relay, conclude)
	} else {
		conclude(true)
	}
}

// giveUp handles a peer that responds by no route. Its route stays, because its workloads keep running
// while its daemon is stopped.
func (c *check) giveUp() {
	if c.best != Silent {
		c.finish(unanswered)
		return
	}

	c.ask(ByRoute, "", func(replied bool) {
		if !replied {
			c.silentSince = c.failingSince
			if c.now.Sub(c.silentSince) >= noPathTime {
				c.do(Suspend{Since: c.silentSince})
			}
		}
		c.finish(unanswered)
	})
}

// settle ends the check of a route that needs no repair.
func (c *check) settle() {
	if c.Route == (Route{}) && !c.NeedsProbe() {
		c.finish(assumed)
	} else {
		c.finish(settled)
	}
}

func (c *check) change(next Route) {
	before := c.Pair
	c.Route = next
	if c.IsDirect() != before.IsDirect() || c.Addr != before.Addr || c.Relay != before.Relay {
		c.do(Rerouted{})
	}
}
