package outage

import (
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// maxUndecided bounds the departures that wait for proof. The oldest are forgotten.
const maxUndecided = 1024

// Ended is a workload whose connections have ended, or whose address is in use again.
type Ended struct {
	Backend
	// IsProven means that its sockets are gone. Otherwise, only the next owner of its address can tell.
	IsProven bool
}

// departures follows the endpoints of a network, and finds the proof that their connections have ended.
type departures struct {
	claims    []*overlay.Claim
	owners    map[overlay.NodeID]owner
	undecided []*overlay.Record // have left, but may still have their sockets
}

// owner is a node with endpoints, or with undecided departures.
type owner struct {
	endpoints int
	boot      string
}

// next returns the workloads for which the input has news.
func (d *departures) next(in Input, wasCutOff func(*overlay.Record) bool) (ended []Ended) {
	rebooted := d.findReboots(in)
	for i := 0; i < len(d.claims) && len(rebooted) > 0; i++ {
		if r := &d.claims[i].Record; rebooted[r.Owner] {
			ended = append(ended, endedOf(r, true))
		}
	}

	arrived := map[netip.Addr]bool{}
	overlay.ClaimChanges(d.claims, in.Claims, func(before, after *overlay.Claim) {
		switch {
		case before == nil:
			d.count(in, after.Record.Owner, 1)
			for _, ip := range after.Record.IPs {
				arrived[ip] = true
			}
		case after == nil && rebooted[before.Record.Owner]:
			d.count(in, before.Record.Owner, -1)
		case after == nil:
			d.undecided = append(d.undecided, &before.Record)
		}
	})
	d.claims = in.Claims

	excess := len(d.undecided) - maxUndecided
	d.undecided = slices.DeleteFunc(d.undecided, func(r *overlay.Record) bool {
		state := in.Connections(r)
		isProven := state == overlay.ConnectionsLost || rebooted[r.Owner] || in.Removed(r.Owner) || state == "" && wasCutOff(r)
		isReused := slices.ContainsFunc(r.IPs, func(ip netip.Addr) bool { return arrived[ip] })

		switch excess--; {
		case state == overlay.ConnectionsClosed:
		case isProven || isReused:
			ended = append(ended, endedOf(r, isProven))
		case excess < 0:
			return false
		}
		d.count(in, r.Owner, -1)
		return true
	})
	return ended
}

// findReboots returns the owners whose hosts have booted since the last input.
func (d *departures) findReboots(in Input) map[overlay.NodeID]bool {
	rebooted := map[overlay.NodeID]bool{}
	for id, o := range d.owners {
		if boot := in.Boot(id); boot != "" && boot != o.boot {
			d.owners[id] = owner{endpoints: o.endpoints, boot: boot}
			if o.boot != "" {
				rebooted[id] = true
			}
		}
	}
	return rebooted
}

func (d *departures) count(in Input, id overlay.NodeID, change int) {
	if d.owners == nil {
		d.owners = map[overlay.NodeID]owner{}
	}
	o, isKnown := d.owners[id]
	if !isKnown {
		o.boot = in.Boot(id)
	}

	o.endpoints += change
	if d.owners[id] = o; o.endpoints == 0 {
		delete(d.owners, id)
	}
}

// migrating returns the addresses of the virtual machines that have left without a word about their connections.
func (d *departures) migrating(in Input) (addrs []netip.Addr) {
	for _, r := range d.undecided {
		if r.VM && in.Connections(r) == "" {
			addrs = append(addrs, r.IPs...)
		}
	}
	return addrs
}

func endedOf(r *overlay.Record, isProven bool) Ended {
	return Ended{Backend: backendOf(r), IsProven: isProven}
}

func backendOf(r *overlay.Record) Backend {
	b := Backend{Endpoint: r.Endpoint, Workload: r.Workload, Node: r.Owner}
	b.IPs = r.IPs
	return b
}
