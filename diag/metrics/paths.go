package metrics

import (
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

var (
	pathInfo = gauge("peer_path_info",
		"Always 1. The labels describe the path to a peer that is not reached directly at its advertise address: \"direct\" or \"relayed\", and why.",
		"peer", "path", "reason")
	pathRoundTrip = gauge("peer_path_round_trip_seconds",
		"Smoothed round-trip time of the path to a peer that has heddle_peer_path_info.",
		"peer")
	pathLoss = gauge("peer_path_loss_ratio",
		"Fraction of the last 30 seconds' probes of the path to a peer that got no reply, for a peer that has heddle_peer_path_info.",
		"peer")
	pathRelay = gauge("peer_path_relay_info",
		"Always 1. The labels name the node that relays the path to a peer.",
		"peer", "relay")
	pathEncryptedOnly = gauge("peer_path_encrypted_only",
		"1 if unencrypted networks do not work between this node and a peer, and otherwise 0, for a peer that has heddle_peer_path_info.",
		"peer")

	dataPathImpaired = gauge("data_path_impaired_info",
		"Always 1. The labels name a peer whose workloads this node avoids, and what probes through the overlay have found.",
		"peer", "reason")
	dataPathProbes = counter("data_path_probes",
		"Probes that this node has sent through the overlay.")

	relayForwarded = counter("relay_forwarded_packets",
		"Packets that this node has relayed between other nodes.")
	relayDropped = counter("relay_dropped_packets",
		"Relayed packets that this node has dropped: \"queue_full\" or \"no_route\".",
		"reason")
)

// readPath collects the metrics of the path to a peer, if it has one.
func (r *scrape) readPath(p overlay.PeerStatus) {
	if p.Path.Kind == "" {
		return
	}
	r.add(pathInfo, 1, p.Name, string(p.Path.Kind), p.Path.Reason)
	r.add(pathLoss, p.Path.Loss, p.Name)
	r.add(pathEncryptedOnly, boolValue(p.Path.EncryptedOnly), p.Name)
	if p.Path.Kind == overlay.PathRelayed && p.Path.Relay != "" {
		r.add(pathRelay, 1, p.Name, p.Path.Relay)
	}
	if p.Path.RTT > 0 {
		r.add(pathRoundTrip, p.Path.RTT.Seconds(), p.Name)
	}
}

// readDataPaths collects the impaired ones of a peer's data paths.
func (r *scrape) readDataPaths(peer string, paths []overlay.DataPath) {
	for _, path := range paths {
		if path.Impaired() {
			r.add(dataPathImpaired, 1, peer, path.Reason())
		}
	}
}

// readRelay collects the relay's counters. c is nil if this node has had no use for relays.
func (r *scrape) readRelay(c *relay.Counters) {
	if c == nil {
		return
	}
	r.add(relayForwarded, float64(c.Forwarded))
	r.add(relayDropped, float64(c.QueueFull), "queue_full")
	r.add(relayDropped, float64(c.NoRoute), "no_route")
}
