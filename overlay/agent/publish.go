package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
)

// portRequest returns a workload's request for published ports, along with the ports in use.
func (st *state) portRequest(
	n *network, r overlay.AttachRequest, previous []overlay.Publish, bound []datapath.Port,
) ports.Request {
	return ports.Request{
		Network:     n.def,
		Workload:    r.Name,
		Ports:       r.Publish,
		Previous:    previous,
		InUse:       slices.Concat(st.workloadPorts(), st.servicePortsFor(n, r), ports.HostListeners(bound)),
		ProcessName: st.Datapath.ProcessOnPort,
	}
}

// workloadPorts returns the host ports that workloads publish.
func (st *state) workloadPorts() (holders []ports.Holder) {
	for _, e := range st.endpoints {
		if e.isLost() {
			continue // if it returns, it gets other ports as necessary
		}
		def := st.network(e.Network).def
		for _, p := range e.Publish {
			if len(ports.Unreachable(def, []overlay.Publish{p})) == 0 {
				holders = append(holders, ports.Holder{
					Publish: def.Opened(p),
					Owner:   "workload " + e.Workload,
				})
			}
		}
	}
	return holders
}

// servicePortsFor returns the host ports that services publish, as they affect a workload in network n.
func (st *state) servicePortsFor(n *network, r overlay.AttachRequest) (holders []ports.Holder) {
	cluster := st.Cluster.State()
	self := cluster.Nodes[st.Self].Name
	for _, service := range cluster.Services.All() {
		def := cluster.Networks.At(service.Network)
		for _, p := range service.Publish {
			// `docker compose up` gives a stack's container its ports again, after it has removed the old one.
			isHeld := service.IngressOn(self) && !(service.IsDerived() && mayBeBackend(service, n, r))
			if p.Mode == overlay.PublishLocal {
				isHeld = st.holdsLocalPorts(service, n, r)
			}
			holders = append(holders, ports.Holder{
				Publish: def.Opened(p),
				Owner:   fmt.Sprintf("service %s in network %s", service.Name, def.Name),
				Idle:    def.Internal || !isHeld,
			})
		}
	}
	return holders
}

// holdsLocalPorts reports whether a workload would take a service's local ports away from a backend on
// this node. A backend takes nothing away, because its own port leads to the same service.
func (st *state) holdsLocalPorts(service overlay.Service, n *network, r overlay.AttachRequest) bool {
	if mayBeBackend(service, n, r) {
		return false
	}

	hasBackend := false
	for _, e := range st.endpoints.in(service.Network) {
		if e.isLost() || !service.Selects(&overlay.Record{Service: e.Service, Labels: e.Labels}) {
			continue
		}
		if e.Workload == r.Name {
			return false
		}
		hasBackend = true
	}
	return hasBackend
}

// mayBeBackend counts every container in the service's network, because Docker asks for its ports before its labels
// can be read.
func mayBeBackend(service overlay.Service, n *network, r overlay.AttachRequest) bool {
	isSelected := r.Labels[overlay.LabelDockerEndpoint] != "" || service.Selects(&overlay.Record{Service: r.Service, Labels: r.Labels})
	return service.Network == n.def.ID && isSelected
}

// Publish replaces an endpoint's published ports.
func (a *Agent) Publish(
	ctx context.Context, id overlay.EndpointID, requested []overlay.Publish,
) error {
	if len(requested) == 0 { // Docker removes an exited container's ports before it detaches it
		a.awaitUnsent(ctx, id)
	}
	bound, err := a.Datapath.ListeningPorts()
	if err != nil {
		return err
	}
	return a.publishBeside(ctx, id, requested, bound)
}

// publishBeside is like Publish, given the ports of host processes that it must avoid.
func (a *Agent) publishBeside(
	ctx context.Context, id overlay.EndpointID, requested []overlay.Publish, bound []datapath.Port,
) error {
	var e *endpoint
	var previous []overlay.Publish
	var change Change
	var gen uint64
	what := "a pending operation on endpoint " + id.Short()
	err := a.retryWhileBusy(ctx, what, func(st *state) (chan struct{}, error) {
		e = st.endpoints[id]
		if e == nil || e.state != overlay.EndpointReady {
			return nil, overlay.Errorf(overlay.NotFound, "endpoint %s is not attached on this node", id.Short())
		}
		if e.changing != nil {
			return e.changing, nil
		}

		n := st.network(e.Network)
		previous = e.Publish
		if err := st.replacePorts(e, n, requested, bound); err != nil {
			return nil, err
		}

		e.hadPorts = e.hadPorts || len(previous) > 0
		e.beginChange()
		change = n.changeWithRow(e.Row)
		gen = st.replan()
		return nil, nil
	})
	if err != nil {
		return err
	}

	a.saveOrDefer(change)
	err = a.Datapath.Wait(ctx, gen, e.owners()...)
	if err != nil {
		a.restorePorts(e, previous)
	}
	_ = a.do(context.WithoutCancel(ctx), func(st *state) { st.finishChange(e) })
	return err
}

// restorePorts undoes a failed Publish, also on disk, so that a restart does not publish the rejected
// ports.
func (a *Agent) restorePorts(e *endpoint, previous []overlay.Publish) {
	var change Change
	err := a.do(context.Background(), func(st *state) {
		e.Publish = previous
		change = st.network(e.Network).changeWithRow(e.Row)
		st.replan()
	})
	if err != nil {
		return // the agent has stopped
	}
	a.saveOrDefer(change)
}

// replacePorts allocates the requested ports to an endpoint. On failure, it keeps its current ones.
func (st *state) replacePorts(e *endpoint, n *network, requested []overlay.Publish, bound []datapath.Port) error {
	previous := e.Publish
	e.Publish = nil // it may keep its own ports
	r := overlay.AttachRequest{Name: e.Workload, Service: e.Service, Labels: e.Labels, Publish: requested}
	chosen, err := st.portRequest(n, r, previous, bound).Choose()
	if err != nil {
		e.Publish = previous
		return err
	}
	e.Publish = chosen

	// Only warn, because Docker serves these ports with a process of its own.
	for _, p := range ports.Unreachable(n.def, chosen) {
		st.Log.Warn(ports.UnreachableWarning(n.def, p), "workload", e.Workload)
	}
	return nil
}

// choosePorts allocates the ports that a request publishes, preferring previous.
func (st *state) choosePorts(
	n *network, r overlay.AttachRequest, previous []overlay.Publish, t target,
) ([]overlay.Publish, error) {
	if len(r.Publish) == 0 {
		return nil, nil
	}
	requested := st.portRequest(n, r, previous, t.listening)
	if err := requested.CheckReachable(); err != nil {
		return nil, err
	}
	return requested.Choose()
}

// bindStoredPorts applies each network's binding address, which older versions ignored for Docker's
// containers.
func (st *state) bindStoredPorts() {
	for _, e := range st.endpoints {
		def := st.network(e.Network).def
		if bound := def.Bound(e.Publish); !slices.Equal(bound, e.Publish) {
			st.Log.Warn("restricting published ports to their network's host_binding_ipv4",
				"workload", e.Workload, "network", def.Name, "ports", bound)
			e.Publish = bound
		}
	}
}
