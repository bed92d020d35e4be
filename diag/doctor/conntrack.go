//go:build linux

package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/capacity"
	"github.com/heddle-net/heddle/overlay"
)

// describe returns a namespace's name together with what it is for.
func (k Kernel) describe(ns datapath.NS) string {
	if ns == (datapath.NS{}) {
		return "this host"
	}
	if user := k.NamespaceUsers[ns.Path]; user != "" {
		return fmt.Sprintf("%s in namespace %s", user, ns)
	}
	return "namespace " + ns.String()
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
		case u.Entries >= u.Limit/100*problemPercent:
			out.add(name, overlay.Problem, fix,
				"%s tracks %d connections, and the limit is %d: new connections are dropped when the table is full",
				k.describe(u.NS), u.Entries, u.Limit)
		case u.Entries >= u.Limit/100*warningPercent:
			out.add(name, overlay.Warning, fix, "%s tracks %d connections, and the limit is %d",
				k.describe(u.NS), u.Entries, u.Limit)
		}
	}

	fullest := slices.MaxFunc(k.Conntrack, func(a, b capacity.Conntrack) int { return cmp.Compare(a.Entries, b.Entries) })
	return out.orGood(name, "%d of %d entries in use", fullest.Entries, fullest.Limit)
}

func failedNAT(k Kernel) (out findings) {
	const minPackets = 10 // a few are normal, when two CPUs start the same flow
	for _, f := range k.NATFailures {
		if f.Packets >= minPackets {
			out.add("NAT", overlay.Warning, "",
				"%s dropped %d packets of new connections in the last %s, because NAT found no free source port; one destination address and port can have about 64,000 connections, so reuse them, add backends or server addresses, or turn off --hide-client",
				k.describe(f.NS), f.Packets, f.Within.Round(time.Second))
		}
	}
	return out
}
