//go:build linux

package trace

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// This file has the causes of a closed port.

func (f *failure) noneListening() finding {
	if slices.ContainsFunc(f.holders, func(h holder) bool { return f.notListening(h).reason == "" }) {
		return finding{}
	}
	return f.anyHolder(f.notListening)()
}

func (f *failure) notListening(h holder) finding {
	isClosed := h.report != nil && h.report.Listener != nil
	if f.service != nil && f.port == f.To.Port() && (isClosed || h.report == nil && f.Outcome == datapath.Refused) {
		isDirect := !slices.Contains(f.service.VIPs, f.To.Addr())
		if c := f.lacksPort(func(p overlay.ServicePort) uint16 { return p.Target }); isDirect && c.reason != "" {
			return c
		}
	}
	if !isClosed {
		return finding{}
	}

	closed := h.report.Listener
	c := found(problem.CauseNotListening, "nothing listens on port %s of %s%s", tcpPort(f.port), h, describeClosed(closed)).
		listedAs(problem.NotListening, problem.RestartLoop, problem.Unhealthy)
	wildcard := map[bool]string{false: "0.0.0.0", true: "[::]"}[f.To.Addr().Is6()]
	switch family := onlyFamily(closed); {
	case family != "":
		return c.fix("make it listen on %s:%d too, or make the clients connect over %s", wildcard, f.port, family)
	case len(closed.Elsewhere) > 0:
		return c.listedAs(problem.ListensOnBridge).fix("make it listen on %s:%d", wildcard, f.port)
	case len(closed.Open) > 0:
		return c.fix("start its server on port %d, or make the clients connect to port %d", f.port, closed.Open[0])
	}
	return c.fix("start its server, or restart %s", h)
}
