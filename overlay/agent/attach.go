package agent

import (
	"context"
	"net/netip"
	"runtime/trace"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/agent/leases"
	"github.com/heddle-net/heddle/overlay/agent/ports"
	"github.com/heddle-net/heddle/overlay/plan"
)

// Attach connects a workload to a network.
//
// When it returns without an error, the interface is up and its addresses are usable. Every
// participant has acknowledged the endpoint's record, except for those listed in reply.Silent.
func (a *Agent) Attach(
	ctx context.Context, r overlay.AttachRequest,
) (reply overlay.AttachReply, err error) {
	defer trace.StartRegion(ctx, "attach").End()
	r.Tags = overlay.SortTags(r.Tags)
	if err := r.Validate(); err != nil {
		return reply, err
	}
	t, err := a.findTarget(ctx, r)
	if err != nil {
		return reply, err
	}
	httpjson.Waiting(ctx, "a manager to lease addresses of network "+r.Network)
	id, err := a.leases.enter(ctx, r)
	if err != nil {
		return reply, err
	}
	if t.NS.IsVM() {
		if err = a.migrateVM(ctx, id, &r, t, &reply); err != nil {
			return reply, err
		}
	}
	err = a.attachEndpoint(ctx, id, r, t, &reply)
	if err != nil && reply.MovedFrom != "" {
		err = overlay.Errorf(overlay.KindOf(err),
			"%w; %s was already detached from node %s, so attach it again with %s",
			err, r.Name, reply.MovedFrom, reattachFlags(r))
	}
	return reply, err
}

// attachOp is an attach in progress: the endpoint and the record to save and publish.
type attachOp struct {
	// e and n belong to the loop. Code outside it reads the copies below.
	e *endpoint
	n *network

	def     overlay.Network
	owners  []datapath.Owner
	publish []overlay.Publish
	sandbox string   // the namespace into which a runtime will move the interface, or ""
	notes   []string // warnings about the request's options

	statement
	gen         uint64
	synced      <-chan struct{} // closed when remote records are fetched; nil if they already are
	saved       <-chan struct{} // closed when a repeated request's changes are saved; nil if there are none
	repeated    bool            // the request repeats an earlier attach
	wasLost     bool            // the endpoint replaces a lost one of the same name
	fixedIfName bool            // the request specifies the interface name
	first       bool            // this is the network's first endpoint on the node
}

// attachEndpoint creates and activates the endpoint, and fills in reply. If another machine on the
// segment turns out to use an automatically chosen address, it starts over with the next one.
func (a *Agent) attachEndpoint(
	ctx context.Context, id overlay.NetworkID, r overlay.AttachRequest, t target,
	reply *overlay.AttachReply,
) (err error) {
	var op attachOp
	for tries := 1; ; tries++ {
		if op, err = a.createEndpoint(ctx, id, r, t); err != nil {
			return err
		}
		httpjson.Waiting(ctx, "the kernel and the other participants")
		if op.repeated {
			if op.saved != nil {
				if err := await(ctx, op.saved, "the changes to "+r.Name+" to be saved"); err != nil {
					return err
				}
			}
			// The first request may have been interrupted before its record was published.
			reply.Silent, err = a.records.publish(ctx, op.statement)
			err = firstError(a.Datapath.Wait(ctx, op.gen, op.owners...), err)
			break
		}
		if reply.Silent, err = a.activate(ctx, op); err == nil {
			reply.Warnings = append(reply.Warnings, a.warnings(op)...)
			break
		}
		a.undoAttach(op)
		if !a.leases.noteForeign(ctx, id, op.e.IPs, err) || op.wasLost ||
			len(requestedAddrs(r)) > 0 || tries == maxAddressTries {
			return err
		}
	}
	reply.Warnings = append(reply.Warnings, op.notes...)
	a.listener.Update(ctx, r.Allow.Addresses)
	_ = a.do(context.WithoutCancel(ctx), func(st *state) {
		n := st.network(op.e.Network)
		reply.Endpoint, reply.UnknownService = st.apiEndpoint(op.e, n), op.e.namesUnknownService(n)
		reply.Restored = st.restoredNetworks(op.e)
	})
	return err
}

// createEndpoint runs planEndpoint in the loop. It waits for pending operations on the workload,
// and requests more addresses if the lease is exhausted.
func (a *Agent) createEndpoint(
	ctx context.Context, id overlay.NetworkID, r overlay.AttachRequest, t target,
) (op attachOp, err error) {
	defer trace.StartRegion(ctx, "attach: plan").End()
	r.MAC = a.leases.chooseMAC(id, r)
	for {
		var busy chan struct{}
		err = a.leases.withAddresses(ctx, id, r, func(st *state) (err error) {
			if busy = st.endpoints.changing(id, r.Name); busy != nil {
				return nil
			}
			if op, err = st.planEndpoint(id, r, t); err == nil {
				op.def, op.owners, op.publish = op.n.def, op.e.owners(), op.e.Publish
				if t.Handover { // not r.Sandbox: the container's other endpoints may use another path
					op.sandbox = t.NS.Path
				}
				op.notes = append(op.notes, ineffectiveOptions(op.def, r)...)
			}
			return err
		})
		if err != nil {
			a.leases.returnIdle(ctx, id)
		}
		if busy == nil || err != nil {
			return op, err
		}
		httpjson.Waiting(ctx, "a pending operation on "+r.Name)
		if err := await(ctx, busy, "a pending operation on "+r.Name); err != nil {
			return op, err
		}
	}
}

// planEndpoint is the part of an attach that runs in the loop. It checks the request, allocates the
// endpoint's resources and registers it.
func (st *state) planEndpoint(
	id overlay.NetworkID, r overlay.AttachRequest, t target,
) (op attachOp, err error) {
	n := st.network(id)
	if n.def.ID == "" {
		return op, overlay.Errorf(overlay.NotFound,
			"network %s was removed during the attach",
			r.Network)
	}
	r.Publish, t.Location = n.def.Bound(r.Publish), t.In(n.def)
	old, err := st.checkAttach(n, r, t)
	switch {
	case err != nil:
		return op, err
	case old != nil && old.state != overlay.EndpointLost:
		return st.repeatAttach(old, n, r, t)
	}
	e, err := st.allocate(n, r, t, old)
	if err != nil {
		return op, err
	}
	op = attachOp{
		e: e, n: n, wasLost: old != nil, fixedIfName: r.IfName != "",
		first: len(st.endpoints.usedAddrs(id)) == 0,
	}
	if old != nil {
		op.notes = st.reattachWarnings(n, &r, &old.Row, &e.Row)
	}
	return op, st.register(&op)
}

// checkAttach applies the admission rules. A workload has at most one endpoint per network, so it
// also returns the existing endpoint if the request is a repeat or the endpoint was lost.
func (st *state) checkAttach(n *network, r overlay.AttachRequest, t target) (old *endpoint, err error) {
	check := admission.Attach{
		AttachRequest: r, Network: &n.def, Location: t.Location, NodeName: st.Name,
		Node: st.Cluster.State().Nodes[st.Self], Routes: t.routes, Links: t.links,
		MACHolder: func(mac overlay.MAC) string {
			return st.macHolder(n, r, mac)
		},
	}
	for _, e := range st.endpoints {
		if e.state != overlay.EndpointLost {
			check.Neighbors = append(check.Neighbors, admission.Neighbor{
				Workload: e.Workload, Network: &st.network(e.Network).def, Namespace: e.Namespace,
				Host: e.Host, MAC: e.MAC, Tap: e.Tap.Name,
			})
		}
		if e.Network == n.def.ID && e.Workload == r.Name {
			old = e
		}
	}
	if err := firstError(st.checkDevice(n, r), check.Check()); err != nil {
		return nil, err
	}
	if old == nil || old.state == overlay.EndpointLost {
		return old, firstError(check.CheckNew(), checkRuntimeSuccessor(old, n, r))
	}
	if option := st.differingOption(old, r, t); option != "" {
		return nil, overlay.Errorf(overlay.Exists,
			"workload %q is already attached to network %q (%s in %s) with a different %s; detach it first or use another name",
			r.Name, n.def.Name, old.IfName, old.location(), option)
	}
	return old, nil
}

// macHolder describes the remote workload or heddle interface that uses mac, or returns "" if there
// is none. A migrating virtual machine does not conflict with itself.
func (st *state) macHolder(n *network, r overlay.AttachRequest, mac overlay.MAC) string {
	if mac.IsZero() {
		return ""
	}
	if r.Tap.Name != "" {
		if vm := st.remoteVM(n, r.Name); vm != nil && vm.MAC == mac {
			return ""
		}
	}
	for _, claim := range st.remoteClaims(n) {
		if claim.Record.MAC == mac && claim.Record.Owner != st.Self {
			return claim.Record.Workload + " on " + st.Cluster.State().NodeName(claim.Record.Owner)
		}
	}
	return plan.ReservedMACs(st.Peers.Nodes())[mac]
}

// allocate returns a new endpoint with a MAC address, IP addresses, published ports and an
// interface name. It prefers the requested values, then those of the lost endpoint, if any.
func (st *state) allocate(
	n *network, r overlay.AttachRequest, t target, lost *endpoint,
) (e *endpoint, err error) {
	var previous Row
	if lost != nil {
		previous = lost.Row
	}
	e = &endpoint{state: overlay.EndpointPending, Row: Row{
		V: 1, ID: previous.ID, Network: n.def.ID, Workload: r.Name, Container: r.Container,
		Namespace: t.NS, ManagedNS: t.ManagedNS, Host: t.Host, BootID: st.Boot, PID: t.session,
		PIDStartTime: t.sessionStart,
	}}
	e.setOptions(&r)
	if r.Container.ID != "" && r.Container == previous.Container {
		e.Given = previous.Given // heddle made this request, when the container restarted
	}
	if lost == nil {
		e.ID = overlay.NewID[overlay.EndpointID](random[[16]byte](st.Random))
	}
	if e.MAC.IsZero() && !st.isMACInUse(n, r, previous.MAC) {
		e.MAC = previous.MAC
	}
	if e.MAC.IsZero() && !n.def.HasNoMACs() {
		e.MAC = overlay.MACFrom(random[[6]byte](st.Random))
	}
	if t.Handover { // the runtime reserved the addresses earlier
		n.addrs.Unreserve(r.IP)
		n.addrs.Unreserve(r.IP6)
	}
	st.reclaimRequested(n, r.Name, requestedAddrs(r))
	if err := st.withReclaim(n, func(used leases.Used) (err error) {
		requested := leases.Request{Workload: r.Name, IP: r.IP, IP6: r.IP6, Previous: previous.IPs}
		// Docker requests no IPv6 address for a container that has IPv6 disabled.
		requested.NoIPv6 = t.Handover && r.IP.IsValid() && !r.IP6.IsValid()
		if r.IsDevice() {
			st.endpoints.addDeviceAddrs(used)
		}
		e.IPs, err = n.addrs.Choose(n.def, requested, used, time.Now())
		return err
	}); err != nil {
		return nil, err
	}
	if e.Publish, err = st.choosePorts(n, r, previous.Publish, t); err != nil {
		return nil, err
	}
	if r.IsDevice() {
		e.Device = st.endpoints.newDevice(r.Device, time.Now())
	}
	if t.Handover {
		e.HostIfName, e.AddressesNotKept = handoverIfName(e.ID), true
	} else if t.NS.IsVM() {
		e.IfName = r.Tap.Name
	} else if !n.def.HasNoLinks() {
		e.IfName, err = st.endpoints.chooseIfName(r, t)
	}
	return e, err
}

// register signs the new endpoint's record and adds the endpoint to the plan.
func (st *state) register(op *attachOp) (err error) {
	e, n := op.e, op.n
	if len(st.healthChecks(e)) > 0 {
		e.Health, e.HealthSince = overlay.HealthStarting, time.Now().Unix()
	}
	if op.statement, err = st.sign(e, e.record()); err != nil {
		return err
	}
	if n.savedRevision != n.revision {
		// The cluster state is saved asynchronously, so save the network and its leases together
		// with the endpoint that depends on them.
		op.change.Grant = &NetworkLeases{n.def, n.leases, n.revision}
		n.savedRevision = n.revision
	}
	e.beginChange()
	st.endpoints[e.ID] = e
	if !n.synced {
		st.fetchRecords(n.def.ID)
		op.synced = n.syncDone
	}
	st.refillLease(n)
	op.gen = st.replan()
	return nil
}

// activate saves the endpoint and publishes its record while the datapath programs the kernel, then
// marks it ready. It returns the nodes that did not acknowledge the record in time.
func (a *Agent) activate(ctx context.Context, op attachOp) (unacked []string, err error) {
	published := make(chan error, 1)
	go func() { // finishes before activate returns
		saving := trace.StartRegion(ctx, "attach: save")
		err := a.save(op.change)
		saving.End()
		if err == nil && op.synced != nil {
			// Peers may send traffic as soon as they have the record. If the workload cannot
			// resolve the sender's address yet, it retries only after a full second.
			err = a.waitForRemoteEntries(ctx, op)
		}
		if err == nil {
			pushing := trace.StartRegion(ctx, "attach: push")
			unacked, err = a.records.publish(ctx, op.statement)
			pushing.End()
		}
		published <- err
	}()
	err = a.Datapath.Wait(ctx, op.gen, op.owners...)
	if err = firstError(<-published, err); err == nil && op.def.HasPluginDriver() {
		httpjson.Waiting(ctx, "driver "+op.def.Driver)
		err = a.links.create(ctx, op.e, op.fixedIfName)
	}
	if err != nil {
		return nil, err
	}
	a.enterSandboxEarly(ctx, op)
	a.Resolver.SyncSockets()
	return unacked, a.markReady(ctx, op)
}

// markReady ends an attach. If the endpoint is a backend, it waits until local workloads can use it.
func (a *Agent) markReady(ctx context.Context, op attachOp) error {
	var gen uint64
	err := a.do(context.WithoutCancel(ctx), func(st *state) {
		op.e.state = overlay.EndpointReady
		st.logRoutineEvent(op.e, "attached")
		op.e.endChange()
		st.watch(op.e)
		st.updateHealthChecks(op.e)
		if op.e.isExposed(st.Cluster.State()) {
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

// waitForRemoteEntries waits until the other participants' endpoints have been fetched and
// programmed into the kernel.
func (a *Agent) waitForRemoteEntries(ctx context.Context, op attachOp) error {
	select {
	case <-op.synced:
	case <-ctx.Done():
		return overlay.Errorf(overlay.Unavailable, "gave up waiting for the other participants: %w",
			ctx.Err())
	}
	var gen uint64
	if err := a.do(ctx, func(st *state) { gen = st.replan() }); err != nil {
		return err
	}
	return a.Datapath.Wait(ctx, gen, op.owners...)
}

// warnings returns problems that may make the new endpoint unreachable.
func (c *common) warnings(op attachOp) (all []string) {
	n := op.def
	// Only the first attach reports firewall problems; later ones would repeat them.
	if op.first && !n.HasNoLinks() && !n.IsOnHostSegment() && !n.HasPluginDriver() {
		all = c.Datapath.FirewallProblems(!n.Internal, dataPathPorts(n, c.Cluster.State(),
			c.Tunnels.Tunnels())...)
	}
	for _, p := range ports.Unreachable(n, op.publish) {
		all = append(all, ports.UnreachableWarning(n, p))
	}
	return all
}

// dataPathPorts returns the UDP ports on which the node receives the network's traffic.
func dataPathPorts(n overlay.Network, f *overlay.ClusterState, t plan.Tunnels) []uint16 {
	switch {
	case n.Driver != overlay.DriverOverlay:
		return nil
	case !n.Encrypted:
		return []uint16{f.Params.DataPathPort}
	}
	return []uint16{t.Published.Tunnels[0].Port, t.Published.Tunnels[1].Port}
}

// undoAttach rolls back a failed attach.
func (a *Agent) undoAttach(op attachOp) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	a.skipRecord(op.Statement)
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

// requestedAddrs returns the addresses that a request specifies.
func requestedAddrs(r overlay.AttachRequest) (addrs []netip.Addr) {
	for _, ip := range []netip.Addr{r.IP, r.IP6} {
		if ip.IsValid() {
			addrs = append(addrs, ip)
		}
	}
	return addrs
}
