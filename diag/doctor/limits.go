//go:build linux

package doctor

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// MulticastUse describes a local workload's multicast and broadcast traffic in an overlay network.
type MulticastUse struct {
	Workload, Network string
	Rate              int    // the network's limit, or 0 if it does not carry multicast
	Dropped           uint64 // packets that exceeded Rate or, without one, that stayed on this node
}

// LimitedWorkload is a local workload with a bandwidth limit.
type LimitedWorkload struct {
	Workload, Network     string
	Bandwidth             overlay.Bandwidth
	DroppedIn, DroppedOut uint64 // packets
}

// minMulticastPackets is how many packets a workload must have sent for doctor to suggest multicast.
// The kernel's counters are not read atomically, so a few may be neighbor discovery.
const minMulticastPackets = 3

// multicastUse returns the local workloads in networks that carry multicast, and those that send it
// in other overlays. The latter are found by their own IP counters, so that such a network needs no
// rules. Virtual machines have no such counters, and the host's include its other interfaces.
func (wr workloadReader) multicastUse() (uses []MulticastUse) {
	hasOtherCarrier := map[string]bool{} // workloads with another network that may carry their IPv4 multicast
	for _, e := range wr.endpoints {
		if z := wr.zones[e.NetworkID]; z == nil || z.Driver != overlay.DriverOverlay || z.HasMulticast() {
			hasOtherCarrier[e.Name] = true
		}
	}

	dropped := cached(wr.kernel.MulticastDropped)
	for _, e := range wr.endpoints {
		z := wr.zones[e.NetworkID]
		if z == nil || z.Driver != overlay.DriverOverlay || e.State != overlay.EndpointReady {
			continue
		}

		use := MulticastUse{Workload: e.Name, Network: e.NetworkName, Rate: z.MulticastRate()}
		if use.Rate != 0 {
			ns, port := guardedLink(e)
			use.Dropped = dropped(ns)[port]
		} else if !e.VM && e.Namespace != "" {
			ipv4, ipv6, _ := wr.kernel.MulticastSent(datapath.NS{Path: e.Namespace}, e.Interface)
			use.Dropped = ipv6
			if !hasOtherCarrier[e.Name] {
				use.Dropped += ipv4
			}
		}

		if use.Rate != 0 || use.Dropped >= minMulticastPackets {
			uses = append(uses, use)
		}
	}
	return uses
}

// limited returns the local workloads that have a bandwidth limit.
func (wr workloadReader) limited() (workloads []LimitedWorkload) {
	dropped := cached(wr.kernel.ShaperDropped)
	for _, e := range wr.endpoints {
		if e.Bandwidth == (overlay.Bandwidth{}) || e.State == overlay.EndpointLost {
			continue
		}

		ns, port := guardedLink(e)
		workloads = append(workloads, LimitedWorkload{
			Workload:   e.Name,
			Network:    e.NetworkName,
			Bandwidth:  e.Bandwidth,
			DroppedIn:  dropped(ns)[port],
			DroppedOut: dropped(ns)[plan.ShaperName(e.ID)],
		})
	}
	return workloads
}

// cached returns a function that reads the counters of each namespace once.
func cached(read func(datapath.NS) (map[string]uint64, error)) func(datapath.NS) map[string]uint64 {
	counters := map[datapath.NS]map[string]uint64{}
	return func(ns datapath.NS) map[string]uint64 {
		if _, ok := counters[ns]; !ok {
			counters[ns], _ = read(ns) // empty if the network's namespace does not exist
		}
		return counters[ns]
	}
}

// multicast reports multicast and broadcast packets that did not reach other nodes.
func multicast(w Workloads) (out findings) {
	const name = "multicast"
	if len(w.Multicast) == 0 {
		return nil
	}

	for _, u := range w.Multicast {
		switch {
		case u.Rate == 0:
			out.add(name, overlay.Warning, shell.Command("heddle network update %s --multicast", u.Network),
				"%s has sent %d multicast or broadcast packets, but network %s delivers them only on this node",
				u.Workload, u.Dropped, u.Network)
		case u.Dropped > 0:
			higherRate := min(10*u.Rate, overlay.MaxMulticastRate)
			out.add(name, overlay.Warning,
				shell.Command("heddle network update %s --multicast-rate %d", u.Network, higherRate),
				"%s in network %s has exceeded the limit of %d multicast and broadcast packets per second: %d were not sent to other nodes",
				u.Workload, u.Network, u.Rate, u.Dropped)
		}
	}
	return out.orGood(name, "no local workload has exceeded its network's multicast rate")
}

// bandwidth lists the bandwidth limits. Drops are not a fault, since they are how a limit slows a
// sender down.
func bandwidth(w Workloads) (out findings) {
	for _, l := range w.Limited {
		out.add("bandwidth", overlay.Good, "",
			"%s in network %s is limited to %s; %d incoming and %d outgoing packets were dropped",
			l.Workload, l.Network, l.Bandwidth, l.DroppedIn, l.DroppedOut)
	}
	return out
}
