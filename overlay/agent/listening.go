package agent

import (
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
)

// servicePorts holds the ports that the services in a cluster state publish.
type servicePorts struct {
	source *overlay.ClusterState
	ranges []datapath.PortForward // never modified
	known  map[portRange]bool
}

type portRange struct {
	proto       string
	port, count uint16
}

// update switches to the services in f, and reports whether they publish an additional range.
func (s *servicePorts) update(f *overlay.ClusterState) (added bool) {
	if s.source == f {
		return false
	}
	next := servicePorts{source: f, known: map[portRange]bool{}}
	for _, service := range f.Services.All() {
		for _, p := range service.Publish {
			if r := (portRange{p.Proto, p.Port, p.Count}); !next.known[r] {
				next.known[r], added = true, added || !s.known[r]
				next.ranges = append(next.ranges, datapath.PortForward{Proto: p.Proto, Port: p.Port, Count: p.Count})
			}
		}
	}
	*s = next
	return added
}

// hostListeners returns the services' ports that host processes listen on. It checks newly
// published ports immediately, so that a service never takes one over, even briefly.
func (st *state) hostListeners() []datapath.Port {
	p := &st.planner
	if p.published.update(st.Cluster.State()) {
		if bound, err := st.Datapath.ListeningPorts(p.published.ranges...); err == nil {
			p.listening.Update(time.Now(), bound, true)
		}
	} else if len(p.published.ranges) == 0 {
		clear(p.listening)
	}
	return p.listening.Ports()
}

// watchHostListeners polls for host processes that listen on the ports of services, so that the
// services do not take them over. The kernel sends no notification for a new listener.
func (a *Agent) watchHostListeners(ctx context.Context) {
	a.poll(ctx, ports.PollInterval, func() bool {
		var ranges []datapath.PortForward
		if a.do(ctx, func(st *state) { ranges = st.planner.published.ranges }) != nil || len(ranges) == 0 {
			return false
		}
		bound, err := a.Datapath.ListeningPorts(ranges...)
		if err != nil {
			a.Log.Debug("failed to list listening ports", "err", err)
			return true
		}
		_ = a.do(ctx, func(st *state) {
			if slices.ContainsFunc(st.planner.listening.Update(time.Now(), bound, false),
				func(p datapath.Port) bool {
					return isPublished(st.Cluster.State(), p)
				}) {
				st.replan()
			}
		})
		return true
	})
}

// isPublished reports whether a service publishes a port that conflicts with p.
func isPublished(f *overlay.ClusterState, p datapath.Port) bool {
	listener := overlay.Publish{Proto: p.Proto, Port: p.Port, Addr: p.At}
	for _, s := range f.Services.All() {
		if slices.ContainsFunc(s.Publish, listener.Clashes) {
			return true
		}
	}
	return false
}

// maxHostListeners limits the results of HostListeners, because finding a port's process scans all
// processes.
const maxHostListeners = 16

// HostListeners returns the requested ports that a host process listens on. Services do not take
// such ports over.
func (a *Agent) HostListeners(requested []overlay.Publish) (listeners []overlay.KeptPort, err error) {
	bound, err := a.Datapath.ListeningPorts()
	if err != nil {
		return nil, err
	}
	seen := map[overlay.ProtoPort]bool{}
	for _, b := range bound {
		b = ports.Widened(b)
		key := overlay.ProtoPort{Proto: b.Proto, Port: b.Port}
		if seen[key] || len(listeners) == maxHostListeners || !slices.ContainsFunc(requested,
			(overlay.Publish{Proto: b.Proto, Port: b.Port, Addr: b.At}).Clashes) {
			continue
		}
		seen[key] = true
		listeners = append(listeners, overlay.KeptPort{
			Proto: b.Proto, Port: b.Port, At: b.At,
			Program: a.Datapath.ProcessOnPort(datapath.Port{Proto: b.Proto, Port: b.Port}),
		})
	}
	return listeners, nil
}
