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
	source    *overlay.ClusterState
	ranges    []datapath.PortForward // never modified
	published map[portRange]bool
}

type portRange struct {
	proto       string
	port, count uint16
}

// update switches to the services in cluster, and reports whether they publish an additional range on the node.
func (s *servicePorts) update(cluster *overlay.ClusterState, node overlay.NodeID) (added bool) {
	if s.source == cluster {
		return false
	}

	next := servicePorts{source: cluster, published: map[portRange]bool{}}
	for _, service := range cluster.Services.All() {
		for _, p := range service.PortsOn(cluster.Nodes[node].Name) {
			key := portRange{proto: p.Proto, port: p.Port, count: p.Count}
			if next.published[key] {
				continue
			}
			next.published[key] = true
			next.ranges = append(next.ranges, datapath.PortForward{Proto: p.Proto, Port: p.Port, Count: p.Count})
			added = added || !s.published[key]
		}
	}

	*s = next
	return added
}

// hostListeners returns the services' ports that host processes listen on. It checks newly
// published ports immediately, so that a service never takes one over, even briefly.
func (st *state) hostListeners() []datapath.Port {
	p := &st.planner
	if p.published.update(st.Cluster.State(), st.Self) {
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
		err := a.do(ctx, func(st *state) { ranges = st.planner.published.ranges })
		if err != nil || len(ranges) == 0 {
			return false
		}

		bound, err := a.Datapath.ListeningPorts(ranges...)
		if err != nil {
			a.Log.Debug("failed to list listening ports", "err", err)
			return true
		}

		_ = a.do(ctx, func(st *state) {
			changed := st.planner.listening.Update(time.Now(), bound, false)
			affectsService := func(p datapath.Port) bool { return isPublished(st.Cluster.State(), p) }
			if slices.ContainsFunc(changed, affectsService) {
				st.replan()
			}
		})
		return true
	})
}

// isPublished reports whether a service publishes a port that conflicts with p.
func isPublished(cluster *overlay.ClusterState, p datapath.Port) bool {
	listener := overlay.Publish{Proto: p.Proto, Port: p.Port, Addr: p.At}
	for _, s := range cluster.Services.All() {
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
	for _, port := range bound {
		port = ports.Widened(port)
		key := overlay.ProtoPort{Proto: port.Proto, Port: port.Port}
		if seen[key] || len(listeners) == maxHostListeners {
			continue
		}
		listener := overlay.Publish{Proto: port.Proto, Port: port.Port, Addr: port.At}
		if !slices.ContainsFunc(requested, listener.Clashes) {
			continue
		}

		seen[key] = true
		listeners = append(listeners, overlay.KeptPort{
			Proto:   port.Proto,
			Port:    port.Port,
			At:      port.At,
			Program: a.Datapath.ProcessOnPort(datapath.Port{Proto: port.Proto, Port: port.Port}),
		})
	}
	return listeners, nil
}
