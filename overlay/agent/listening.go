package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
)

// watchListening keeps out of services' published ports what programs of this host listen at.
func (a *Agent) watchListening(ctx context.Context) {
	every(ctx, ports.ListenEvery, func() {
		bound, err := a.Datapath.Bound()
		if err != nil {
			a.Log.Debug("look for programs that listen", "err", err)
			return
		}
		_ = a.do(ctx, func(st *state) {
			if slices.ContainsFunc(st.planner.listening.Look(time.Now(), bound, false),
				func(p datapath.Port) bool {
					return isPublished(st.Facts.Facts(), p)
				}) {
				st.replan()
			}
		})
	})
}

// isPublished says whether a service wants a port of this host.
func isPublished(f *overlay.Facts, p datapath.Port) bool {
	own := overlay.Publish{Proto: p.Proto, Port: p.Port, Addr: p.At}
	for _, s := range f.Services.All() {
		if slices.ContainsFunc(s.Publish, own.Clashes) {
			return true
		}
	}
	return false
}

// maxKept bounds what Keeps tells: to name a program takes a look at all others.
const maxKept = 16

// Keeps are those of some ports at which programs of this host listen.
func (a *Agent) Keeps(wanted []overlay.Publish) (kept []overlay.KeptPort, err error) {
	bound, err := a.Datapath.Bound()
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
			Program: a.Datapath.Program(datapath.Port{Proto: b.Proto, Port: b.Port}),
		})
	}
	return kept, nil
}
