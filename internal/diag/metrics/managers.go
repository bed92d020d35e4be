package metrics

import "math"

var (
	leader  = gauge("raft_leader", "Whether this manager is the Raft leader.")
	term    = gauge("raft_term", "Current Raft term. It increases with each election.")
	commit  = gauge("raft_commit_index", "Index of the latest committed entry in the Raft log.")
	contact = gauge("raft_leader_contact_seconds", "Time since this manager's last contact with the leader, or +Inf if there was none.")
	commits = durations("raft_commit", "Time to commit a change that this manager proposed.")
	writes  = durations("raft_write", "Duration of a disk write to the Raft log.")

	allNodes    = gauge("nodes", "Number of nodes in the cluster. Reported only by managers.")
	allNetworks = gauge("networks", "Number of networks in the cluster. Reported only by managers.")
	allServices = gauge("services", "Number of services in the cluster. Reported only by managers.")
)

// readManager collects the metrics of this node's manager.
func (r *scrape) readManager(m Manager) {
	c := m.Counts(maxSeries)
	r.add(leader, boolValue(c.IsLeader))
	r.add(term, float64(c.Raft.Term))
	r.add(commit, float64(c.Raft.Commit))
	since := c.Raft.Contact.Seconds()
	if since < 0 {
		since = math.Inf(1)
	}
	r.add(contact, since)
	r.addHistogram(commits, c.Commits)
	r.addHistogram(writes, c.Writes)
	r.add(allNodes, float64(c.State.Nodes))
	r.add(allNetworks, float64(c.State.Networks))
	r.add(allServices, float64(c.State.Services))
	for _, n := range c.Free {
		r.add(free, count(n.Free), n.Network)
	}
}
