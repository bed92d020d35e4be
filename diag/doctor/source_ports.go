//go:build linux

package doctor

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/tracked"
	"github.com/heddle-net/heddle/overlay"
)

// SourcePorts is a pool of NAT source ports that is nearly used up, or a namespace that cannot be read.
type SourcePorts struct {
	NS datapath.NS
	tracked.Pool
	tracked.Usage
	Err error
}

const portsWarningPercent, portsProblemPercent = 80, 95

func (kr kernelReader) sourcePorts() (all []SourcePorts) {
	for _, ns := range tracked.Namespaces(kr.desired) {
		pools, err := kr.kernel.Tracked().SourcePorts(kr.desired, ns)
		if err != nil {
			all = append(all, SourcePorts{NS: ns, Err: err})
		}
		for pool, usage := range pools {
			if 100*usage.InUse >= portsWarningPercent*pool.Size {
				all = append(all, SourcePorts{NS: ns, Pool: pool, Usage: usage})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b SourcePorts) int { return a.To.Compare(b.To) })
	return all
}

func sourcePorts(k Kernel) (out findings) {
	const name = "source ports"
	for _, p := range k.SourcePorts {
		if p.Err != nil {
			out.add(name, overlay.Warning, "", "cannot count the source ports in use: %v", p.Err)
			continue
		}

		verdict := overlay.Warning
		if 100*p.InUse >= portsProblemPercent*p.Size {
			verdict = overlay.Problem
		}
		out.add(name, verdict, "",
			"%s uses %d of the %d source ports from %s to %s/%s (%d half-closed, %d closed), and new connections time out when none is free; reuse connections, or spread them over more addresses, ports or backends",
			k.describe(p.NS), p.InUse, p.Size, p.From, p.To, p.Proto, p.HalfClosed, p.Closed)
	}
	return out
}
