package metrics

import "math"

var (
	leader   = gauge("raft_leader", "Whether this manager is the Raft leader.")
	term     = gauge("raft_term", "Current Raft term. It increases with each election.")
	election = gauge("raft_election_timeout_seconds", "Election timeout that this manager uses.")
	commit   = gauge("raft_commit_index", "Index of the latest committed entry in the Raft log.")
	contact  = gauge("raft_leader_contact_seconds",
		"Time since this manager's last contact with the leader, or +Inf if there was none.")
	commits = durations("raft_commit", "Time to commit a change that this manager proposed.")
	writes  = durations("raft_write", "Duration of a disk write to the Raft log.")

	allNodes    = gauge("nodes", "Number of nodes in the cluster. Reported only by managers.")
	allNetworks = gauge("networks", "Number of networks in the cluster. Reported only by managers.")
	allServices = gauge("services", "Number of services in the cluster. Reported only by managers.")
)

// readManager collects the metrics of this node's manager.
func (r *scrape) readManager(m Manager) {
	counts := m.Counts(maxSeries)
	r.add(leader, boolValue(counts.IsLeader))
	r.add(term, float64(counts.Raft.Term))
	r.add(election, counts.Raft.ElectionTimeout.Seconds())
	r.add(commit, float64(counts.Raft.Commit))
	sinceContact := counts.Raft.Contact.Seconds()
	if sinceContact < 0 {
		sinceContact = math.Inf(1)
	}
	r.add(contact, sinceContact)
	r.addHistogram(commits, counts.Commits)
	r.addHistogram(writes, counts.Writes)

	r.add(allNodes, float64(counts.State.Nodes))
	r.add(allNetworks, float64(counts.State.Networks))
	r.add(allServices, float64(counts.State.Services))
	for _, n := range counts.Free {
		r.add(free, saturated(n.Free), n.Network)
	}
}
