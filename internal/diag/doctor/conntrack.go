//go:build linux

package doctor

import (
	"fmt"
	"strconv"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Flows is the usage of the conntrack table in one namespace.
type Flows struct {
	Of           string // "this host", or a network's namespace
	InUse, Limit int
}

// flows reads the conntrack usage of the host and of each network's namespace. The limit is the
// same in all of them.
func (x kernelReader) flows() (out []Flows) {
	const count, limit = "net/netfilter/nf_conntrack_count", "net/netfilter/nf_conntrack_max"
	for _, ns := range append([]datapath.NS{{}}, x.overlays()...) {
		s, err := x.kernel.Settings(ns, count, limit)
		if err != nil || s[limit] == "" { // conntrack is not loaded
			continue
		}
		f := Flows{Of: "this host"}
		if ns != (datapath.NS{}) {
			f.Of = ns.String()
		}
		f.InUse, _ = strconv.Atoi(s[count])
		f.Limit, _ = strconv.Atoi(s[limit])
		out = append(out, f)
	}
	return out
}

func flows(k Kernel) (out findings) {
	const name = "conntrack"
	for _, f := range k.Flows {
		fix := fmt.Sprintf("sysctl -w net.netfilter.nf_conntrack_max=%d", 2*f.Limit)
		switch {
		case f.Limit == 0: // unlimited
		case f.InUse >= f.Limit/100*95:
			out.add(name, overlay.Problem, fix, "%s tracks %d connections, and the limit is %d: new connections are dropped when the table is full", f.Of, f.InUse, f.Limit)
		case f.InUse >= f.Limit/100*80:
			out.add(name, overlay.Warning, fix, "%s tracks %d connections, and the limit is %d", f.Of,
				f.InUse, f.Limit)
		}
	}
	if len(k.Flows) == 0 {
		return nil
	}
	return out.orGood(name, "%d of %d entries in use", k.Flows[0].InUse,
		k.Flows[0].Limit)
}
