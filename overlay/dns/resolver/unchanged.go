//go:build linux

package resolver

import (
	"slices"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// inputs are what the sockets and files are derived from.
type inputs struct {
	table  *zone.Table
	search []string
}

// isUnchanged reports whether the last pass completed with the same networks, workloads and search
// domains, and every listener's namespace is still in place. It also passes the table on to the
// workloads' own servers, and verifies the redirects that are due. The caller holds mu.
func (r *Resolver) isUnchanged(current inputs) bool {
	if !current.table.HasSameClients(r.completed.table) ||
		!slices.Equal(r.completed.search, current.search) {
		return false
	}

	for _, l := range r.listeners {
		if inode, err := netns.Inode(l.nsPath); err != nil || inode != l.nsInode {
			return false
		}
		if l.redirect == nil {
			continue
		}

		if current.table != r.completed.table {
			l.server.SetTable(current.table)
		}
		if r.maintainRedirect(l) != nil {
			return false
		}
	}

	r.completed = current
	return true
}
