package metrics

import (
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

var (
	connected = gauge("manager_connected",
		"Whether this node is connected to a manager. Without one, the cluster cannot be changed, but workloads keep running.")
	revision = gauge("facts_revision", "Latest revision of the cluster state that this node has.")
	peers    = gauge("peers",
		"Number of other nodes, by their state as seen from this node: \"alive\", \"suspect\", \"dead\" or \"unknown\".",
		"state")
	nodeInfo    = gauge("node_info", "Always 1. The label is this node's name in its cluster.", "name")
	drainedPeer = gauge("drained_peer_info",
		"Always 1. The labels name another node that has the availability drain, and its state as in heddle_peers.",
		"peer", "state")
	gossipRefused = counter("gossip_refused",
		"Gossip messages from other nodes that this node rejected or failed to process.",
		"what", "reason")
	convergence = durations("convergence",
		"Time from a change to this node's endpoints until all affected nodes had applied it. Times over 2 seconds count only in the +Inf bucket.")

	certificateExpiry = gauge("certificate_expiry_timestamp_seconds",
		"Expiry time of a certificate: \"node\" for this node's, which is renewed automatically, or \"ca\" for the cluster's CA.",
		"certificate")
	keyDue = gauge("key_due_timestamp_seconds",
		"Time of the next automatic rotation of a cluster key: \"ca\", \"signing\" or \"gossip\".",
		"key")
)

// readCluster collects the metrics of a cluster member.
func (r *scrape) readCluster(m Member, self overlay.NodeID) {
	if node, isMember := m.ClusterState.Nodes[self]; isMember {
		r.add(nodeInfo, 1, node.Name)
	}
	r.add(connected, boolValue(m.Connected))
	r.add(revision, float64(m.ClusterState.Revision))

	for _, state := range []string{"alive", "suspect", "dead", "unknown"} {
		r.add(peers, 0, state)
	}
	for _, p := range m.Gossip.Peers() {
		r.add(peers, 1, p.State)
		if m.ClusterState.Nodes[p.Node].Availability == overlay.Drain {
			r.add(drainedPeer, 1, p.Name, p.State)
		}
		r.readPath(p)
		r.readDataPaths(p.Name, m.DataPaths[p.Node])
	}
	r.add(dataPathProbes, float64(m.DataPathProbes))
	r.readRelay(m.Relay)

	for name, n := range m.Gossip.Counters() {
		what, reason, _ := strings.Cut(name, ": ")
		r.add(gossipRefused, float64(n), what, reason)
	}
	r.addHistogram(convergence, m.Gossip.Acknowledged())

	r.readKeys(m)
	if m.Manager != nil {
		r.readManager(m.Manager)
	}
}

// keyLabels are the values of the "key" label.
var keyLabels = map[string]string{
	overlay.KeyCA:      "ca",
	overlay.KeySigning: "signing",
	overlay.KeyGossip:  "gossip",
}

// readKeys collects the times at which certificates expire and keys are rotated.
func (r *scrape) readKeys(m Member) {
	node, ca := m.Credentials.Expires()
	r.addTime(certificateExpiry, node, "node")
	r.addTime(certificateExpiry, ca, "ca")

	state := m.ClusterState
	if state.Made == (overlay.KeyTimes{}) {
		return
	}
	for _, k := range state.Params.Keys(state.Made) {
		r.addTime(keyDue, k.Due, keyLabels[k.Key])
	}
}

func boolValue(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
