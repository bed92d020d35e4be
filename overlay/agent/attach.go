package agent

import (
	"context"
	"fmt"
	"net/netip"
	"runtime/trace"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/agent/leases"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/services/health"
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
	if !r.Routing.IsZero() {
		foreign, err := a.Workloads.ForeignRoutes(t.NS)
		if err != nil {
			return reply, err
		}
		r.Routing = plan.AvoidRoutes(r.Routing, foreign)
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

	if !t.Handover {
		a.keepConnections(ctx, t.NS)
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

	def      overlay.Network
	owners   []datapath.Owner
	publish  []overlay.Publish
	sandbox  string   // the namespace into which a runtime will move the interface, or ""
	warnings []string // warnings about the request's options

	update         recordUpdate
	gen            uint64          // the datapath generation that includes the endpoint
	synced         <-chan struct{} // closed when remote records are fetched; nil if they are already planned
	saved          <-chan struct{} // closed when a repeated request's changes are saved; nil if there are none
	repeated       bool            // the request repeats an earlier attach
	wasLost        bool            // the endpoint replaces a lost one of the same name
	fixedIfName    bool            // the request specifies the interface name
	firstInNetwork bool            // this is the network's first endpoint on the node
}

// attachEndpoint creates and activates the endpoint, and fills in reply. If another machine on the
// segment turns out to use an automatically chosen address, it starts over with the next one.
func (a *Agent) attachEndpoint(
	ctx context.Context, id overlay.NetworkID, r overlay.AttachRequest, t target,
	reply *overlay.AttachReply,
) (err error) {
	var op attachOp
	var unacked []overlay.NodeID
	for tries := 1; ; tries++ {
		if op, err = a.createEndpoint(ctx, id, r, t); err != nil {
			return err
		}

		httpjson.Waiting(ctx, "the kernel and the other participants")
		if op.repeated {
			if op.saved != nil {
				if err := a.await(ctx, op.saved, "the changes to "+r.Name+" to be saved"); err != nil {
					return err
				}
			}
			// The first request may have been interrupted before its record was published.
			unacked, err = a.records.publish(ctx, op.update)
			err = firstError(a.Datapath.Wait(ctx, op.gen, op.owners...), err)
			break
		}

		unacked, err = a.activate(ctx, op)
		if err == nil {
			reply.Warnings = append(reply.Warnings, a.reachabilityWarnings(op)...)
			break
		}

		a.undoAttach(op)
		conflict := a.leases.noteAddressConflict(ctx, id, op.e.IPs, err)
		fixedAddrs := op.wasLost || len(requestedAddrs(r)) > 0
		if !conflict || fixedAddrs || tries == maxAddressTries {
			return err
		}
	}

	reply.Silent = a.nodeNames(unacked)
	reply.Warnings = append(reply.Warnings, op.warnings...)
	a.listener.Update(ctx, r.Allow.Addresses)
	_ = a.do(context.WithoutCancel(ctx), func(st *state) {
		n := st.network(op.e.Network)
		reply.Endpoint = st.apiEndpoint(op.e, n)
		reply.UnknownService = op.e.namesUnknownService(n)
		for _, p := range st.nameWarnings(op.e, n) {
			reply.Warnings = append(reply.Warnings, p.String())
		}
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
			busy = st.endpoints.pendingChange(id, r.Name)
			if busy != nil {
				return nil
			}
			if op, err = st.planEndpoint(id, r, t); err != nil {
				return err
			}

			op.def = op.n.def
			op.owners = op.e.owners()
			op.publish = op.e.Publish
			if t.Handover { // not r.Sandbox: the container's other endpoints may use another path
				op.sandbox = t.NS.Path
			}
			op.warnings = append(op.warnings, ineffectiveOptions(op.def, r)...)
			op.warnings = append(op.warnings, op.e.hostSelectorWarning(op.def)...)
			return nil
		})
		if err != nil {
			a.leases.releaseIdle(ctx, id)
			return op, err
		}
		if busy == nil {
			return op, nil
		}

		httpjson.Waiting(ctx, "a pending operation on "+r.Name)
		if err := a.await(ctx, busy, "a pending operation on "+r.Name); err != nil {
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
		return op, overlay.Errorf(overlay.NotFound, "network %s was removed during the attach", r.Network)
	}

	r.Publish = n.def.Bound(r.Publish)
	t.Location = t.In(n.def)
	old, err := st.checkAttach(n, r, t)
	if err != nil {
		return op, err
	}
	if old != nil && !old.isLost() {
		return st.repeatAttach(old, n, r, t)
	}

	e, err := st.allocate(n, r, t, old)
	if err != nil {
		return op, err
	}

	op = attachOp{
		e:              e,
		n:              n,
		wasLost:        old != nil,
		fixedIfName:    r.IfName != "",
		firstInNetwork: len(st.endpoints.usedAddrs(id)) == 0,
	}
	if old != nil {
		op.warnings = st.reattachWarnings(n, &r, &old.Row, &e.Row)
	}
	if st.inheritsDrain(e, r) {
		e.Lifecycle.Drained = true
		st.inheritDrainLease(e)
		op.warnings = append(op.warnings, fmt.Sprintf(
			"%s is drained, also in network %s; to return it to service, run `heddle endpoint activate %[1]s`", r.Name, n.def.Name))
	}
	err = st.register(&op)
	op.update.change.Refusable = !op.wasLost && !st.mayBeRestart(r)
	return op, err
}

// checkAttach applies the admission rules. A workload has at most one endpoint per network, so it
// also returns the existing endpoint if the request is a repeat or the endpoint was lost.
func (st *state) checkAttach(n *network, r overlay.AttachRequest, t target) (old *endpoint, err error) {
	check := admission.Attach{
		AttachRequest: r,
		Network:       &n.def,
		Location:      t.Location,
		NodeName:      st.Name,
		Node:          st.self(),
		NoIPv6:        st.NoIPv6,
		Routes:        t.routes,
		Links:         t.links,
		MACHolder:     func(mac overlay.MAC) string { return st.macHolder(n, r, mac) },
	}

	for _, e := range st.endpoints {
		if !e.isLost() {
			check.Neighbors = append(check.Neighbors, admission.Neighbor{
				Workload:  e.Workload,
				Network:   &st.network(e.Network).def,
				Namespace: e.Namespace,
				Host:      e.Host,
				MAC:       e.MAC,
				Tap:       e.Tap.Name,
			})
		}
		if e.Network == n.def.ID && e.Workload == r.Name {
			old = e
		}
	}

	if err := firstError(st.checkDevice(n, r), check.Check()); err != nil {
		return nil, err
	}
	if old == nil || old.isLost() {
		check.Returning = old != nil && old.Container.ID != "" && old.Container == r.Container
		return old, firstError(check.CheckNew(), checkRuntimeReplacement(old, n, r))
	}

	option := st.differingOption(old, r, t)
	if option == flagTag {
		return nil, overlay.Errorf(overlay.Exists,
			"workload %q is already attached to network %q with a different --tag; change its tags with `heddle endpoint update %[1]s --tag-add TAG --tag-rm TAG`, or use another name",
			r.Name, n.def.Name)
	}
	if option != "" {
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
		V:            1,
		ID:           previous.ID,
		Network:      n.def.ID,
		Workload:     r.Name,
		Container:    r.Container,
		Namespace:    t.NS,
		ManagedNS:    t.ManagedNS,
		Host:         t.Host,
		BootID:       st.Boot,
		PID:          t.sessionPID,
		PIDStartTime: t.sessionStart,
		Lifecycle:    health.Lifecycle{Health: r.ContainerHealth},
	}}
	e.setOptions(&r)
	e.dnsReport = expectDNSReport(r)
	if r.Container.ID != "" && r.Container == previous.Container {
		e.Given = previous.Given // heddle made this request, when the container restarted
		e.NamedAfterContainer = previous.NamedAfterContainer
	}
	if lost == nil {
		e.ID = st.newEndpointID()
	}

	if e.MAC.IsZero() && !st.isMACInUse(n, r, previous.MAC) {
		e.MAC = previous.MAC
	}
	if e.MAC.IsZero() && !n.def.HasNoMACs() {
		e.MAC = st.newMAC()
	}

	if e.IPs, err = st.chooseAddrs(n, r, previous.IPs, t); err != nil {
		return nil, err
	}
	if e.Publish, err = st.choosePorts(n, r, previous.Publish, t); err != nil {
		return nil, err
	}
	if r.IsDevice() {
		e.Device = st.endpoints.newDevice(r.Device, time.Now())
	}

	switch {
	case t.Handover:
		e.HostIfName = handoverIfName(e.ID)
		e.AddressesNotKept = true
	case t.NS.IsVM():
		e.IfName = r.Tap.Name
	case !n.def.HasNoLinks():
		e.IfName, err = st.endpoints.chooseIfName(r, t)
	}
	return e, err
}

// chooseAddrs allocates an endpoint's IP addresses. It prefers the requested ones, then previous.
func (st *state) chooseAddrs(
	n *network, r overlay.AttachRequest, previous []netip.Addr, t target,
) (ips []netip.Addr, err error) {
	if t.Handover { // the runtime reserved the addresses earlier
		n.addrs.Unreserve(r.IP)
		n.addrs.Unreserve(r.IP6)
	}
	st.reclaimRequested(n, r.Name, requestedAddrs(r))

	requested := leases.Request{Workload: r.Name, IP: r.IP, IP6: r.IP6, Previous: previous}
	// Docker requests no IPv6 address for a container that has IPv6 disabled.
	requested.NoIPv6 = t.Handover && r.IP.IsValid() && !r.IP6.IsValid()

	err = st.withReclaim(n, func(used leases.Used) (err error) {
		if r.IsDevice() {
			st.endpoints.addDeviceAddrs(used)
		}
		ips, err = n.addrs.Choose(n.def, requested, used, time.Now())
		return err
	})
	return ips, err
}

// register signs the new endpoint's record and adds the endpoint to the plan.
func (st *state) register(op *attachOp) (err error) {
	e, n := op.e, op.n
	st.initHealth(e)
	if op.update, err = st.sign(e, e.record()); err != nil {
		return err
	}

	if n.savedRevision != n.revision {
		// The cluster state is saved asynchronously, so save the network and its leases together
		// with the endpoint that depends on them.
		op.update.change.Grant = new(n.networkLeases())
		n.savedRevision = n.revision
	}

	e.beginChange()
	st.endpoints[e.ID] = e
	if !n.fetch.succeeded {
		st.fetchRecords(n.def.ID)
	}
	if !n.fetch.succeeded || n.ingressOnly {
		op.synced = n.fetch.done
	}

	st.refillLease(n)
	op.gen = st.replan()
	return nil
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
