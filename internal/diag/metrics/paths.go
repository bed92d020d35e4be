package metrics

import (
	"github.com/heddle-net/heddle/internal/relay"
	"github.com/heddle-net/heddle/overlay"
)

var (
	pathInfo = gauge("peer_path_info",
		"Always 1. The labels describe the path of encrypted traffic to a peer, if either node is behind NAT: \"direct\" or \"relayed\", and why.",
		"peer", "path", "reason")
	pathRoundTrip = gauge("peer_path_round_trip_seconds",
		"Smoothed round-trip time of the path to a peer, if either node is behind NAT.",
		"peer")
	pathLoss = gauge("peer_path_loss_ratio",
		"Fraction of the last 30 seconds' probes of the path to a peer that got no reply, if either node is behind NAT.",
		"peer")

	relayForwarded = counter("relay_forwarded_packets",
		"Packets that this node has relayed between other nodes.")
	relayDropped = counter("relay_dropped_packets",
		"Packets to or from NATed nodes that this node has dropped: \"queue_full\" or \"no_route\".",
		"reason")
)

// readPath collects the metrics of the path to a peer, if it has one.
func (r *scrape) readPath(p overlay.PeerStatus) {
	if p.Path.Kind == "" {
		return
	}
	r.add(pathInfo, 1, p.Name, string(p.Path.Kind), p.Path.Reason)
	r.add(pathLoss, p.Path.Loss, p.Name)
	if p.Path.RTT > 0 {
		r.add(pathRoundTrip, p.Path.RTT.Seconds(), p.Name)
	}
}

// readRelay collects the relay's counters. c is nil in a cluster without NATed nodes.
func (r *scrape) readRelay(c *relay.Counters) {
	if c == nil {
		return
	}
	r.add(relayForwarded, float64(c.Forwarded))
	r.add(relayDropped, float64(c.QueueFull), "queue_full")
	r.add(relayDropped, float64(c.NoRoute), "no_route")
}
