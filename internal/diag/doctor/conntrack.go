//go:build linux

package doctor

import (
	"fmt"
	"strconv"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// ConntrackUsage is the usage of the conntrack table in one namespace.
type ConntrackUsage struct {
	Where        string // "this host", or a network's namespace
	InUse, Limit int
}

// conntrack reads the usage of the host and of each network's namespace. The limit is the same in
// all of them.
func (kr kernelReader) conntrack() (all []ConntrackUsage) {
	const count, limit = "net/netfilter/nf_conntrack_count", "net/netfilter/nf_conntrack_max"
	for _, ns := range append([]datapath.NS{{}}, kr.overlays()...) {
		values, err := kr.kernel.Settings(ns, count, limit)
		if err != nil || values[limit] == "" { // conntrack is not loaded
			continue
		}

		usage := ConntrackUsage{Where: "this host"}
		if ns != (datapath.NS{}) {
			usage.Where = ns.String()
		}
		usage.InUse, _ = strconv.Atoi(values[count])
		usage.Limit, _ = strconv.Atoi(values[limit])
		all = append(all, usage)
	}
	return all
}

func conntrack(k Kernel) (out findings) {
	const name = "conntrack"
	const warningPercent, problemPercent = 80, 95
	if len(k.Conntrack) == 0 {
		return nil
	}

	for _, u := range k.Conntrack {
		if u.Limit == 0 { // unlimited
			continue
		}
		fix := fmt.Sprintf("sysctl -w net.netfilter.nf_conntrack_max=%d", 2*u.Limit)
		switch {
		case u.InUse >= u.Limit/100*problemPercent:
			out.add(name, overlay.Problem, fix,
				"%s tracks %d connections, and the limit is %d: new connections are dropped when the table is full",
				u.Where, u.InUse, u.Limit)
		case u.InUse >= u.Limit/100*warningPercent:
			out.add(name, overlay.Warning, fix, "%s tracks %d connections, and the limit is %d",
				u.Where, u.InUse, u.Limit)
		}
	}

	host := k.Conntrack[0]
	return out.orGood(name, "%d of %d entries in use", host.InUse, host.Limit)
}
