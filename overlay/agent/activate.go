package agent

import (
	"context"
	"runtime/trace"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/ports"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/plan"
)

// activate saves the endpoint and publishes its record while the datapath programs the kernel, then
// marks it ready. It returns the nodes that did not acknowledge the record in time.
func (a *Agent) activate(ctx context.Context, op attachOp) (unacked []overlay.NodeID, err error) {
	published := make(chan error, 1)
	go func() { // finishes before activate returns
		var err error
		unacked, err = a.saveAndPublish(ctx, op)
		published <- err
	}()
	datapathErr := a.Datapath.Wait(ctx, op.gen, op.owners...)
	var sandbox datapath.NS
	if datapathErr == nil {
		sandbox = a.enterSandboxEarly(ctx, op)
	}
	if err := firstError(<-published, datapathErr); err != nil {
		return nil, err
	}

	if op.def.HasPluginDriver() {
		httpjson.Waiting(ctx, "driver "+op.def.Driver)
		if err := a.links.create(ctx, op.e, op.fixedIfName); err != nil {
			return nil, err
		}
	}

	if op.sandbox == "" {
		a.observe(ctx, op.e)
	} else if sandbox.Inode != 0 { // last, because it expires if the route does not move soon
		a.keepConnections(ctx, sandbox)
	}
	a.Resolver.SyncSockets()
	return unacked, a.markReady(ctx, op, unacked)
}

// saveAndPublish saves the new endpoint and then publishes its record.
func (a *Agent) saveAndPublish(ctx context.Context, op attachOp) (unacked []overlay.NodeID, err error) {
	saving := trace.StartRegion(ctx, "attach: save")
	if op.update.change.Refusable {
		err = a.save(op.update.change)
	} else {
		a.saveOrDefer(op.update.change)
	}
	saving.End()
	if err != nil {
		return nil, err
	}

	if op.synced != nil {
		// Peers may send traffic as soon as they have the record. If the workload cannot
		// resolve the sender's address yet, it retries only after a full second.
		if err := a.waitForRemoteEntries(ctx, op); err != nil {
			return nil, err
		}
	}

	defer trace.StartRegion(ctx, "attach: push").End()
	return a.records.publish(ctx, op.update)
}

// waitForRemoteEntries waits until the other participants' endpoints have been fetched and
// programmed into the kernel.
func (a *Agent) waitForRemoteEntries(ctx context.Context, op attachOp) error {
	if err := a.await(ctx, op.synced, "the other participants"); err != nil {
		return err
	}

	gen, err := a.requestPlan(ctx)
	if err != nil {
		return err
	}
	return a.Datapath.Wait(ctx, gen, op.owners...)
}

// markReady ends an attach. If the endpoint is a backend, it waits until local workloads can use it.
func (a *Agent) markReady(ctx context.Context, op attachOp, unacked []overlay.NodeID) error {
	var gen uint64
	err := a.do(context.WithoutCancel(ctx), func(st *state) {
		op.e.state = overlay.EndpointReady
		st.logAttached(op.e)
		op.e.endChange()
		st.watch(op.e)
		st.beginStart(op.e, unacked)
		st.updateHealthChecks(op.e)

		st.trackNamespaces()
		if op.e.isExposed(st.Cluster.State()) || st.observed[op.e.Namespace].Kernel.HasOwnRoutes() {
			gen = st.replan()
			return
		}
		st.updateNames(st.view())
	})

	if gen != 0 {
		_ = a.Datapath.Wait(ctx, gen, op.owners...) // the endpoint's own objects exist already
	}
	return err
}

// reachabilityWarnings returns problems that may make the new endpoint unreachable.
func (c *common) reachabilityWarnings(op attachOp) (warnings []string) {
	def := op.def

	// Only the first attach reports firewall problems; later ones would repeat them.
	crossesFirewall := !def.HasNoLinks() && !def.IsOnHostSegment() && !def.HasPluginDriver()
	if op.firstInNetwork && crossesFirewall {
		udpPorts := dataPathPorts(def, c.Cluster.State(), c.Tunnels.Tunnels())
		warnings = c.Datapath.FirewallProblems(!def.Internal, udpPorts...)
	}

	for _, p := range ports.Unreachable(def, op.publish) {
		warnings = append(warnings, ports.UnreachableWarning(def, p))
	}
	return warnings
}

// dataPathPorts returns the UDP ports on which the node receives the network's traffic.
func dataPathPorts(def overlay.Network, cluster *overlay.ClusterState, tunnels plan.Tunnels) []uint16 {
	switch {
	case def.Driver != overlay.DriverOverlay:
		return nil
	case !def.Encrypted:
		return []uint16{cluster.Params.DataPathPort}
	}
	return []uint16{tunnels.Published.Tunnels[0].Port, tunnels.Published.Tunnels[1].Port}
}

// undoAttach rolls back a failed attach.
func (a *Agent) undoAttach(op attachOp) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()

	a.skipRecord(op.update.Statement)
	_ = a.do(ctx, func(st *state) {
		op.n.savedRevision = 0 // the leases may not have been saved
		if op.wasLost {
			st.markLost(op.e)
		}
	})

	if op.wasLost {
		return
	}
	if err := a.deleteEndpoint(ctx, op.e); err != nil {
		a.Log.Error("failed to roll back attach", "endpoint", op.e.ID, "err", err)
	}
}
