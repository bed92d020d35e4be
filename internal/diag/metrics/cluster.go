package metrics

import (
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

var (
	connected   = gauge("manager_connected", "Whether this node is connected to a manager. Without one, the cluster cannot be changed, but workloads keep running.")
	revision    = gauge("facts_revision", "Latest revision of the cluster state that this node has.")
	peers       = gauge("peers", "Number of other nodes, by their state as seen from this node: \"alive\", \"suspect\", \"dead\" or \"unknown\".", "state")
	refused     = counter("gossip_refused", "Gossip messages from other nodes that this node rejected or failed to process.", "what", "reason")
	convergence = durations("convergence", "Time from a change to this node's endpoints until all affected nodes had applied it. Times over 2 seconds count only in the +Inf bucket.")

	certificate = gauge("certificate_expiry_timestamp_seconds", "Expiry time of a certificate: \"node\" for this node's, which is renewed automatically, or \"ca\" for the cluster's CA.", "certificate")
	keys        = gauge("key_due_timestamp_seconds", "Time of the next automatic rotation of a cluster key: \"ca\", \"signing\" or \"gossip\".", "key")
)

// readCluster collects the metrics of a cluster member.
func (r *scrape) readCluster(m Member) {
	r.add(connected, boolValue(m.Connected))
	r.add(revision, float64(m.ClusterState.Revision))
	for _, state := range []string{"alive", "suspect", "dead", "unknown"} {
		r.add(peers, 0, state)
	}
	for _, p := range m.Gossip.Peers() {
		r.add(peers, 1, p.State)
		r.readPath(p)
	}
	r.readRelay(m.Relay)
	for what, n := range m.Gossip.Counters() {
		what, reason, _ := strings.Cut(what, ": ")
		r.add(refused, float64(n), what, reason)
	}
	r.addHistogram(convergence, m.Gossip.Acknowledged())
	own, ca := m.Credentials.Expires()
	r.addTime(certificate, own, "node")
	r.addTime(certificate, ca, "ca")
	if m.ClusterState.Made != (overlay.KeyTimes{}) {
		labels := map[string]string{
			overlay.KeyCA: "ca", overlay.KeySigning: "signing", overlay.KeyGossip: "gossip",
		}
		for _, k := range m.ClusterState.Params.Keys(m.ClusterState.Made) {
			r.addTime(keys, k.Due, labels[k.Key])
		}
	}
	if m.Manager != nil {
		r.readManager(m.Manager)
	}
}

func boolValue(is bool) float64 {
	if is {
		return 1
	}
	return 0
}
