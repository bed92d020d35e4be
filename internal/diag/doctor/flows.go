//go:build linux

package doctor

import (
	"fmt"
	"strconv"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// Flows are the connections that the kernel tracks in a namespace (nf_conntrack).
type Flows struct {
	Of           string // "this host", or a network's namespace
	There, Limit int
}

// flows counts them where packets of workloads pass. The limit is the same for all.
func (x kernelReader) flows() (out []Flows) {
	const count, limit = "net/netfilter/nf_conntrack_count", "net/netfilter/nf_conntrack_max"
	for _, ns := range append([]datapath.NS{{}}, x.overlays()...) {
		s, err := x.kernel.Settings(ns, count, limit)
		if err != nil || s[limit] == "" { // nothing is tracked
			continue
		}
		f := Flows{Of: "this host"}
		if ns != (datapath.NS{}) {
			f.Of = ns.String()
		}
		f.There, _ = strconv.Atoi(s[count])
		f.Limit, _ = strconv.Atoi(s[limit])
		out = append(out, f)
	}
	return out
}

func flows(k Kernel) (out findings) {
	const name = "conntrack"
	for _, f := range k.Flows {
		mend := fmt.Sprintf("sysctl -w net.netfilter.nf_conntrack_max=%d", 2*f.Limit)
		switch {
		case f.Limit == 0: // there is none
		case f.There >= f.Limit/100*95:
			out.add(name, overlay.Problem, mend, "%s tracks %d connections of at most %d: new ones are dropped when it is full", f.Of, f.There, f.Limit)
		case f.There >= f.Limit/100*80:
			out.add(name, overlay.Warning, mend, "%s tracks %d connections of at most %d", f.Of,
				f.There, f.Limit)
		}
	}
	if len(k.Flows) == 0 {
		return nil
	}
	return out.orGood(name, "%d connections of at most %d are tracked", k.Flows[0].There,
		k.Flows[0].Limit)
}
