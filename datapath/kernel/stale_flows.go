package kernel

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/tracked"
)

// Tracked returns the conntrack tables of this node's namespaces.
func (k *Kernel) Tracked() tracked.Host { return tracked.Host{Resolver: k.resolver} }

// DeleteFlows deletes the conntrack entries of removed workloads. It must be called from the same
// goroutine as Apply.
func (k *Kernel) DeleteFlows(stale datapath.StaleFlows) error {
	if len(stale.Departed)+len(stale.Subnets) == 0 {
		return nil
	}
	conn, err := k.openNftConn(stale.NS)
	if err != nil {
		return err
	}
	host, err := k.openNftConn(hostNS)
	if err != nil {
		return err
	}

	isStale := func(f conntrack.Flow) bool { return isStaleFlow(f, stale) }
	flows, err := conntrack.List(conn.Conn, stale.NS, isStale, staleFilters(stale)...)
	if err != nil {
		return err
	}

	table := conntrack.Table{NS: stale.NS, Conn: conn.Conn, Host: host.Conn, Uplinks: stale.Uplinks}
	return table.Delete(flows)
}

func isStaleFlow(f conntrack.Flow, stale datapath.StaleFlows) bool {
	from, to := f.Source.Addr(), f.Backend.Addr()
	if stale.Departed[to].Inbound {
		return true
	}
	if d, departed := stale.Departed[from]; departed {
		return !d.KeepConnections || f.Phase != conntrack.Connected
	}
	return stale.IsVacant(from) || stale.IsVacant(to) && !f.IsDNAT()
}

func staleFilters(stale datapath.StaleFlows) (filters []conntrack.Filter) {
	for ip, d := range stale.Departed {
		filters = append(filters, conntrack.From(ip))
		if d.Inbound {
			filters = append(filters, conntrack.To(ip))
		}
	}
	return filters
}
