package metrics

import "math"

var (
	leader  = gauge("raft_leader", "Whether this manager leads.")
	term    = gauge("raft_term", "Raft's term; it grows with each election.")
	commit  = gauge("raft_commit_index", "Newest entry of the managers' log that is agreed on.")
	contact = gauge("raft_leader_contact_seconds", "Time since this manager heard of the leader; infinite where it never did.")
	commits = durations("raft_commit", "Time until the managers had agreed on a change that this one proposed.")
	writes  = durations("raft_write", "Time of a write to the disk under the managers' log.")

	allNodes    = gauge("nodes", "Nodes of the cluster. Only managers tell it.")
	allNetworks = gauge("networks", "Networks of the cluster. Only managers tell it.")
	allServices = gauge("services", "Services of the cluster. Only managers tell it.")
)

// readManager reads what the manager on this node knows.
func (r *reading) readManager(m Manager) {
	c := m.Counts(mostSeries)
	r.add(leader, truth(c.Leads))
	r.add(term, float64(c.Raft.Term))
	r.add(commit, float64(c.Raft.Commit))
	since := c.Raft.Contact.Seconds()
	if since < 0 {
		since = math.Inf(1)
	}
	r.add(contact, since)
	r.addTook(commits, c.Commits)
	r.addTook(writes, c.Writes)
	r.add(allNodes, float64(c.State.Nodes))
	r.add(allNetworks, float64(c.State.Networks))
	r.add(allServices, float64(c.State.Services))
	for _, n := range c.Free {
		r.add(free, count(n.Free), n.Network)
	}
}
