package agent

import (
	"context"
	"fmt"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
)

// portRequest returns a workload's request for published ports, along with the ports in use.
func (st *state) portRequest(
	n *network, r overlay.AttachRequest, previous []overlay.Publish, bound []datapath.Port,
) ports.Request {
	return ports.Request{
		Network: n.def, Workload: r.Name, Ports: r.Publish, Previous: previous,
		InUse: append(st.portHolders(), ports.HostListeners(bound)...), ProcessName: st.Datapath.ProcessOnPort,
	}
}

// portHolders returns the host ports that workloads and services publish.
func (st *state) portHolders() (out []ports.Holder) {
	for _, e := range st.endpoints {
		if e.state == overlay.EndpointLost {
			continue // if it returns, it gets other ports as necessary
		}
		n := st.network(e.Network).def
		for _, p := range e.Publish {
			if len(ports.Unreachable(n, []overlay.Publish{p})) == 0 {
				out = append(out, ports.Holder{
					Publish: n.Opened(p),
					Owner:   "workload " + e.Workload,
				})
			}
		}
	}
	f := st.Cluster.State()
	for _, s := range f.Services.All() {
		for _, p := range s.Publish {
			out = append(out, ports.Holder{
				Publish: f.Networks.At(s.Network).Opened(p),
				Owner: fmt.Sprintf("service %s in network %s", s.Name,
					f.Networks.At(s.Network).Name),
			})
		}
	}
	return out
}

// carriesIngress reports whether the network's ingress services, if any, need it on this node.
func (n *network) carriesIngress(self overlay.NodeID) bool {
	_, member := n.leases[self]
	return member && !n.def.Internal && !n.excluded
}

// ingressNetworks returns the networks in which a service has an ingress port.
func ingressNetworks(f *overlay.ClusterState) map[overlay.NetworkID]bool {
	all := map[overlay.NetworkID]bool{}
	for _, s := range f.Services.All() {
		if s.Ingress() {
			all[s.Network] = true
		}
	}
	return all
}

// enterTransitNetworks makes the node a participant of every network whose traffic it has to
// forward: those with an ingress service, and those with an egress IP that it may be the gateway of.
func (st *state) enterTransitNetworks() {
	f := st.Cluster.State()
	enter := func(def overlay.Network, known bool) {
		if !known || def.Internal || st.removed || !st.isAdmitted(def) {
			return
		}
		if !def.Encrypted && def.Driver == overlay.DriverOverlay && f.Nodes[st.Self].NATed() { // the managers would refuse
			return
		}
		n := st.network(def.ID)
		if _, member := n.leases[st.Self]; member || n.entering {
			return
		}
		n.entering = true
		st.spawn(func(a *Agent) { a.leases.enterTransit(a.runCtx, def.ID, def.Name, n) })
	}
	for _, s := range f.Services.All() {
		if s.Ingress() {
			enter(f.Networks.Get(s.Network))
		}
	}
	for _, e := range f.EgressIPs {
		if f.MayBeGateway(e, st.Self) {
			enter(f.Network(e.Network))
		}
	}
}

// hasIngressService reports whether a service in the network has an ingress port.
func hasIngressService(f *overlay.ClusterState, id overlay.NetworkID) bool {
	for _, s := range f.Services.All() {
		if s.Network == id && s.Ingress() {
			return true
		}
	}
	return false
}

// Publish replaces an endpoint's published ports.
func (a *Agent) Publish(
	ctx context.Context, id overlay.EndpointID, requested []overlay.Publish,
) error {
	bound, err := a.Datapath.ListeningPorts()
	if err != nil {
		return err
	}
	for {
		var busy chan struct{}
		var before []overlay.Publish
		var c Change
		var gen uint64
		var e *endpoint
		if err := firstError(a.do(ctx, func(st *state) {
			if e = st.endpoints[id]; e == nil || e.state != overlay.EndpointReady {
				err = overlay.Errorf(overlay.NotFound, "endpoint %s is not attached on this node",
					id.Short())
				return
			}
			if busy = e.changing; busy != nil {
				return
			}
			n := st.network(e.Network)
			before, e.Publish = e.Publish, nil // it may keep its own ports
			chosen, chooseErr := st.portRequest(n, overlay.AttachRequest{Name: e.Workload, Publish: requested},
				before, bound).Choose()
			if err = chooseErr; err != nil {
				e.Publish = before
				return
			}
			// Only warn, because Docker serves these ports with a process of its own.
			for _, p := range ports.Unreachable(n.def, chosen) {
				st.Log.Warn(ports.UnreachableWarning(n.def, p), "workload", e.Workload)
			}
			e.beginChange()
			e.Publish = chosen
			row := e.Row
			c = n.change()
			c.Put = &row
			gen = st.replan()
		}), err); err != nil {
			return err
		}
		if busy != nil {
			if err := await(ctx, busy, "a pending operation on endpoint "+id.Short()); err != nil {
				return err
			}
			continue
		}
		err := firstError(a.save(c), a.Datapath.Wait(ctx, gen, e.owners()...))
		_ = a.do(context.WithoutCancel(ctx), func(st *state) {
			if err != nil {
				e.Publish = before
				st.replan()
			}
			e.endChange()
		})
		return err
	}
}
