package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
)

// watchHostListeners polls the ports that host processes listen on, so that services do not take
// them over.
func (a *Agent) watchHostListeners(ctx context.Context) {
	every(ctx, ports.PollInterval, func() {
		bound, err := a.Datapath.ListeningPorts()
		if err != nil {
			a.Log.Debug("failed to list listening ports", "err", err)
			return
		}
		_ = a.do(ctx, func(st *state) {
			if slices.ContainsFunc(st.planner.listening.Update(time.Now(), bound, false),
				func(p datapath.Port) bool {
					return isPublished(st.Facts.Facts(), p)
				}) {
				st.replan()
			}
		})
	})
}

// isPublished reports whether a service publishes a port that conflicts with p.
func isPublished(f *overlay.ClusterState, p datapath.Port) bool {
	own := overlay.Publish{Proto: p.Proto, Port: p.Port, Addr: p.At}
	for _, s := range f.Services.All() {
		if slices.ContainsFunc(s.Publish, own.Clashes) {
			return true
		}
	}
	return false
}

// maxKept limits the results of Keeps, because finding a port's process scans all processes.
const maxKept = 16

// Keeps returns the ports among wanted that a host process listens on, and therefore keeps.
func (a *Agent) Keeps(wanted []overlay.Publish) (kept []overlay.KeptPort, err error) {
	bound, err := a.Datapath.ListeningPorts()
	if err != nil {
		return nil, err
	}
	seen := map[overlay.ProtoPort]bool{}
	for _, b := range bound {
		b = ports.Widened(b)
		at := overlay.ProtoPort{Proto: b.Proto, Port: b.Port}
		if seen[at] || len(kept) == maxKept || !slices.ContainsFunc(wanted,
			(overlay.Publish{Proto: b.Proto, Port: b.Port, Addr: b.At}).Clashes) {
			continue
		}
		seen[at] = true
		kept = append(kept, overlay.KeptPort{
			Proto: b.Proto, Port: b.Port, At: b.At,
			Program: a.Datapath.ProcessOnPort(datapath.Port{Proto: b.Proto, Port: b.Port}),
		})
	}
	return kept, nil
}
