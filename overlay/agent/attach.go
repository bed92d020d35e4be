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

// Attach gives a workload a place in a network: it is checked, gets its addresses, is recorded and
// made real. When it returns without error, the interface is up, its addresses are usable, and
// every participant knows, or the reply names who has not said so in time.
func (a *Agent) Attach(
	ctx context.Context, r overlay.AttachRequest,
) (reply overlay.AttachReply, err error) {
	defer trace.StartRegion(ctx, "attach").End()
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
	if reply.MovedFrom, err = moveHere(ctx, a, id, &r, t); err != nil {
		return reply, err
	}
	defer func() { err = explainMove(err, r, reply.MovedFrom) }()
	var at attaching
	for tries := 1; ; tries++ {
		if at, err = a.createEndpoint(ctx, id, r, t); err != nil {
			return reply, err
		}
		httpjson.Waiting(ctx, "the kernel and the other participants")
		if at.there { // whoever asked first may have had no answer, and the others no news
			reply.Silent, err = a.records.publish(ctx, at.statement)
			err = first(a.Datapath.Wait(ctx, at.gen, at.owners...), err)
			break
		}
		if reply.Silent, err = a.realise(ctx, at); err == nil {
			reply.Warnings = a.warnings(at)
			break
		}
		a.undoAttach(at)
		if !a.leases.noteForeign(ctx, id, at.e.IPs, err) || at.found || len(named(r)) > 0 ||
			tries == claimedTries {
			return reply, err
		}
	}
	a.listener.Update(ctx, r.Allow.Addresses)
	_ = a.do(context.WithoutCancel(ctx), func(st *state) {
		reply.Endpoint = st.row(at.e, st.network(at.e.Network))
		reply.UnknownService = at.e.namesUnknownService(st.network(at.e.Network))
	})
	return reply, err
}

// warnings are what may keep an endpoint from being of use.
func (c *common) warnings(at attaching) (all []string) {
	n := at.def
	// later ones would tell the same
	if at.first && !n.HasNoLinks() && !n.IsOnHostSegment() && !n.HasPluginDriver() {
		all = c.Datapath.Obstacles(!n.Internal, dataPathPorts(n, c.Facts.Facts(),
			c.Tunnels.Tunnels())...)
	}
	for _, p := range ports.Unreached(n, at.publish) {
		all = append(all, ports.Nowhere(n, p))
	}
	return all
}

// dataPathPorts are the UDP ports that frames of a network come in by.
func dataPathPorts(n overlay.Network, f *overlay.Facts, t plan.Tunnels) []uint16 {
	switch {
	case n.Driver != overlay.DriverOverlay:
		return nil
	case !n.Encrypted:
		return []uint16{f.Params.DataPathPort}
	}
	return []uint16{t.Says.Tunnels[0].Port, t.Says.Tunnels[1].Port}
}

// attaching is an attach under way: the endpoint, and what must be made durable and told.
type attaching struct {
	// e and n belong to the loop. Code outside it reads the copies below.
	e *endpoint
	n *network

	def     overlay.Network
	owners  []datapath.Owner
	publish []overlay.Publish

	statement
	gen    uint64
	synced <-chan struct{} // nil when this node holds the others' records
	there  bool            // it stood before
	found  bool            // it was lost before
	named  bool            // its interface is
	first  bool            // of its network on this node
}

// createEndpoint makes the endpoint in the view, asking for more addresses where the lease has
// none.
func (a *Agent) createEndpoint(
	ctx context.Context, id overlay.NetworkID, r overlay.AttachRequest, t target,
) (at attaching, err error) {
	defer trace.StartRegion(ctx, "attach: plan").End()
	r.MAC = a.leases.chooseMAC(id, r)
	for {
		var busy chan struct{}
		err = a.leases.with(ctx, id, r, func(st *state) (err error) {
			if busy = st.endpoints.changing(id, r.Name); busy != nil {
				return nil
			}
			if at, err = st.planEndpoint(id, r, t); err == nil {
				at.def, at.owners, at.publish = at.n.def, owners(at.e), at.e.Publish
			}
			return err
		})
		if err != nil {
			a.leases.returnIdle(ctx, id)
		}
		if busy == nil || err != nil {
			return at, err
		}
		httpjson.Waiting(ctx, "what is under way with "+r.Name)
		if err := await(ctx, busy, "what is under way with "+r.Name); err != nil {
			return at, err
		}
	}
}

func await(ctx context.Context, done <-chan struct{}, what string) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return overlay.Errorf(overlay.Unavailable, "gave up waiting for %s: %w", what, ctx.Err())
	}
}

// named are the addresses that a request names.
func named(r overlay.AttachRequest) (addrs []netip.Addr) {
	for _, ip := range []netip.Addr{r.IP, r.IP6} {
		if ip.IsValid() {
			addrs = append(addrs, ip)
		}
	}
	return addrs
}

// planEndpoint is what the loop does of an attach: it checks, allocates and records.
func (st *state) planEndpoint(
	id overlay.NetworkID, r overlay.AttachRequest, t target,
) (at attaching, err error) {
	n := st.network(id)
	if n.def.ID == "" {
		return at, overlay.Errorf(overlay.NotFound, "network %s was removed meanwhile", r.Network)
	}
	r.Publish, t.Place = n.def.Bound(r.Publish), t.In(n.def)
	old, err := st.check(n, r, t)
	switch {
	case err != nil:
		return at, err
	case old != nil && old.state != overlay.EndpointLost:
		if old.allow(r.Allow) {
			st.restateEndpoint(old)
		}
		return attaching{e: old, n: n, there: true, gen: st.replan(), statement: statement{
			Statement: n.records.Newest(old.ID), lease: n.leases[st.Self],
		}}, nil
	}
	e, err := st.allocate(n, r, t, old)
	if err != nil {
		return at, err
	}
	at = attaching{
		e: e, n: n, found: old != nil, named: r.IfName != "",
		first: len(st.endpoints.used(id)) == 0,
	}
	return at, st.record(&at)
}

// check refuses an attach that breaks a rule. It answers the endpoint that a repeated request
// means, or that was lost: a workload is in a network once.
func (st *state) check(n *network, r overlay.AttachRequest, t target) (old *endpoint, err error) {
	asked := admission.Attach{
		AttachRequest: r, Network: &n.def, Place: t.Place, NodeName: st.Name,
		Node: st.Facts.Facts().Nodes[st.Self], Routes: t.routes, Links: t.links,
		MACHolder: func(mac overlay.MAC) string {
			return macHolder(st.common, n, r, mac)
		},
	}
	for _, e := range st.endpoints {
		if e.state != overlay.EndpointLost {
			asked.Neighbors = append(asked.Neighbors, admission.Neighbor{
				Workload: e.Workload, Network: &st.network(e.Network).def, Namespace: e.Namespace,
				Host: e.Host, MAC: e.MAC, Tap: e.Tap.Name,
			})
		}
		if e.Network == n.def.ID && e.Workload == r.Name {
			old = e
		}
	}
	if err := asked.Check(); err != nil {
		return nil, err
	}
	if old == nil || old.state == overlay.EndpointLost {
		return old, asked.CheckNew()
	}
	if !old.isAsked(r, t) {
		return nil, overlay.Errorf(overlay.Exists,
			"%s is attached to network %s already (%s in %s), and not as it is asked for now; detach it first, or take another name", r.Name, n.def.Name, old.IfName,
			old.place())
	}
	return old, nil
}

// allocate gives a new endpoint its MAC, addresses, published ports and the name of its interface:
// those that are asked for, or that were kept for it since it was lost, or the next.
func (st *state) allocate(
	n *network, r overlay.AttachRequest, t target, lost *endpoint,
) (e *endpoint, err error) {
	var kept Row
	if lost != nil {
		kept = lost.Row
	}
	e = &endpoint{state: overlay.EndpointPending, Row: Row{
		V: 1, ID: kept.ID, Network: n.def.ID, Workload: r.Name, MAC: r.MAC,
		Namespace: t.NS, Make: t.Make, Host: t.Host, Boot: st.Boot, PID: t.session,
		Started: t.start,
		Aliases: r.Aliases, Service: r.Service, Labels: r.Labels, Priority: r.GwPriority,
		Check: r.Health, Container: r.Container, Allow: r.Allow,
	}}
	if lost == nil {
		e.ID = overlay.NewID[overlay.EndpointID](random[[16]byte](st.Random))
	}
	if e.MAC.IsZero() && !st.isMACInUse(n, r, kept.MAC) {
		e.MAC = kept.MAC
	}
	if e.MAC.IsZero() && !n.def.HasNoMACs() {
		e.MAC = overlay.MACFrom(random[[6]byte](st.Random))
	}
	if t.Handover { // its addresses were kept for it
		n.held.Unreserve(r.IP)
		n.held.Unreserve(r.IP6)
	}
	st.reclaimRequested(n, r.Name, named(r))
	if err := st.reclaiming(n, func(used leases.Used) (err error) {
		asked := leases.Ask{Workload: r.Name, IP: r.IP, IP6: r.IP6, Kept: kept.IPs}
		// Docker requests no IPv6 address for a container that has IPv6 disabled.
		asked.NoIPv6 = t.Handover && r.IP.IsValid() && !r.IP6.IsValid()
		e.IPs, err = n.held.Choose(n.def, asked, used, time.Now())
		return err
	}); err != nil {
		return nil, err
	}
	if len(r.Publish) > 0 {
		asked := st.portsOf(n, r, kept.Publish, t.bound)
		if err := asked.Reachable(); err != nil {
			return nil, err
		}
		if e.Publish, err = asked.Choose(); err != nil {
			return nil, err
		}
	}
	if t.Handover {
		e.HostIfName, e.AddressesNotKept = handoverIfName(e.ID), true
	} else if t.NS.IsVM() {
		e.Tap, e.IfName = r.Tap, r.Tap.Name
	} else if !n.def.HasNoLinks() {
		e.IfName, err = st.endpoints.chooseIfName(r, t)
	}
	return e, err
}

// record signs what others are to know of a new endpoint, and takes it into the plan.
func (st *state) record(at *attaching) (err error) {
	e, n := at.e, at.n
	if len(e.healthChecks(st.Facts.Facts())) > 0 {
		e.Health, e.Since = overlay.HealthStarting, time.Now().Unix()
	}
	if at.statement, err = st.sign(e, e.record()); err != nil {
		return err
	}
	if n.saved != n.revision {
		// The facts reach the disk some time later. What this endpoint needs of them must be there
		// with it.
		at.change.Grant = &NetworkLeases{n.def, n.leases, n.revision}
		n.saved = n.revision
	}
	e.beginChange()
	st.endpoints[e.ID] = e
	if !n.synced {
		st.fetchRecords(n.def.ID)
		at.synced = n.done
	}
	st.refillLease(n)
	at.gen = st.replan()
	return nil
}

// realise makes the endpoint durable, real and known, all at the same time where it can.
func (a *Agent) realise(ctx context.Context, at attaching) (silent []string, err error) {
	told := make(chan error, 1)
	go func() { // ends before realise does
		saving := trace.StartRegion(ctx, "attach: save")
		err := a.save(at.change)
		saving.End()
		if err == nil && at.synced != nil {
			// Who is told may send at once. A workload that can't resolve the sender then asks
			// again a whole second later.
			err = a.waitForRemoteEntries(ctx, at)
		}
		if err == nil {
			pushing := trace.StartRegion(ctx, "attach: push")
			silent, err = a.records.publish(ctx, at.statement)
			pushing.End()
		}
		told <- err
	}()
	err = a.Datapath.Wait(ctx, at.gen, at.owners...)
	if err = first(<-told, err); err == nil && at.def.HasPluginDriver() {
		httpjson.Waiting(ctx, "the driver "+at.def.Driver)
		err = a.links.create(ctx, at.e, at.named)
	}
	if err != nil {
		return nil, err
	}
	a.Resolver.Follow()
	return silent, a.do(context.WithoutCancel(ctx), func(st *state) {
		at.e.state = overlay.EndpointReady
		tellCommon(st, at.e, "attached")
		at.e.endChange()
		st.watch(at.e)
		st.updateHealthChecks(at.e)
		if at.e.isReachedByOthers(st.Facts.Facts()) {
			st.replan() // this node's own workloads reach it, too
			return
		}
		st.planner.updateNames(st, st.planner.view(st))
	})
}

// waitForRemoteEntries waits until what the participants hold of a network stands in the kernel
// too.
func (a *Agent) waitForRemoteEntries(ctx context.Context, at attaching) error {
	select {
	case <-at.synced:
	case <-ctx.Done():
		return overlay.Errorf(overlay.Unavailable, "gave up waiting for the other participants: %w",
			ctx.Err())
	}
	var gen uint64
	if err := a.do(ctx, func(st *state) { gen = st.replan() }); err != nil {
		return err
	}
	return a.Datapath.Wait(ctx, gen, at.owners...)
}

// undoAttach takes back an attach that failed: nothing half-made stays.
func (a *Agent) undoAttach(at attaching) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	skipNumber(a.Peers, at.Statement)
	_ = a.do(ctx, func(st *state) {
		at.n.saved = 0 // the disk may lack it
		if at.found {
			st.markLost(at.e)
		}
	})
	if at.found {
		return
	}
	if err := a.deleteEndpoint(ctx, at.e); err != nil {
		a.Log.Error("take back a failed attach", "endpoint", at.e.ID, "err", err)
	}
}

func random[T [6]byte | [16]byte](fill func([]byte)) (b T) {
	s := make([]byte, len(b))
	fill(s)
	for i := range s {
		b[i] = s[i]
	}
	return b
}
