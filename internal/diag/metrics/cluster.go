package metrics

import (
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

var (
	connected   = gauge("manager_connected", "Whether a manager answers this node: without one nothing of the cluster can be changed, and workloads go on.")
	revision    = gauge("facts_revision", "Newest change of the cluster that this node knows.")
	peers       = gauge("peers", "Other nodes by what this one sees of them: \"alive\", \"suspect\", \"dead\" or \"unknown\".", "state")
	refused     = counter("gossip_refused", "What other nodes said and this one did not take in, or could not.", "what", "reason")
	convergence = durations("convergence", "Time from a change of this node's endpoints until all nodes concerned had it in their kernels. What took over 2 seconds is above all buckets.")

	certificate = gauge("certificate_expiry_timestamp_seconds", "When a certificate ends: the \"node\"'s own, which is renewed by itself, and the cluster's \"ca\".", "certificate")
	keys        = gauge("key_due_timestamp_seconds", "When a key of the cluster is replaced by itself: \"ca\", \"signing\" or \"gossip\".", "key")
)

// readCluster reads what a node has in a cluster.
func (r *reading) readCluster(m Member) {
	r.add(connected, truth(m.Connected))
	r.add(revision, float64(m.Facts.Revision))
	for _, state := range []string{"alive", "suspect", "dead", "unknown"} {
		r.add(peers, 0, state)
	}
	for _, p := range m.Gossip.Peers() {
		r.add(peers, 1, p.State)
	}
	for what, n := range m.Gossip.Counters() {
		what, reason, _ := strings.Cut(what, ": ")
		r.add(refused, float64(n), what, reason)
	}
	r.addTook(convergence, m.Gossip.Acknowledged())
	own, ca := m.Credentials.Expires()
	r.addTime(certificate, own, "node")
	r.addTime(certificate, ca, "ca")
	if m.Facts.Made != (overlay.KeyTimes{}) {
		labels := map[string]string{
			overlay.KeyCA: "ca", overlay.KeySigning: "signing", overlay.KeyGossip: "gossip",
		}
		for _, k := range m.Facts.Params.Keys(m.Facts.Made) {
			r.addTime(keys, k.Due, labels[k.Key])
		}
	}
	if m.Manager != nil {
		r.readManager(m.Manager)
	}
}

func truth(is bool) float64 {
	if is {
		return 1
	}
	return 0
}
