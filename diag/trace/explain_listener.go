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
	wildcard := datapath.Wildcard(f.To.Addr(), f.port)
	switch family := onlyFamily(closed); {
	case closed.LeftBehind != nil:
		return c.fix("run `%s` on %s", closed.LeftBehind.Command, h.node.name)
	case family != "" && !closed.IsSingleStack:
		return c.fix("make it listen on %s too, or make the clients connect over %s", wildcard, family)
	case len(closed.Elsewhere) > 0:
		return c.listedAs(problem.ListensOnBridge).fix("make it listen on %s", wildcard)
	case len(closed.Open) > 0:
		return c.fix("start its server on port %d, or make the clients connect to port %d", f.port, closed.Open[0])
	}
	return c.fix("start its server, or restart %s", h)
}

// closedPortCommand returns the remedy of a trace to a closed port.
func (r EndState) closedPortCommand() string {
	switch {
	case r.Closed != nil && r.Closed.LeftBehind != nil:
		return r.Closed.LeftBehind.Command
	case r.Closed != nil && len(r.Closed.Elsewhere) > 0:
		return r.Local.Enter + "ss -ltunp   # its server must listen on " + datapath.Wildcard(r.Local.Addr, r.Port.Port).String()
	}
	return r.Local.Enter + "ss -ltunp   # shows its listening ports"
}
