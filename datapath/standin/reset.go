package standin

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
)

const (
	// promptInterval exceeds the 500 ms that Linux leaves between a socket's challenge ACKs.
	promptInterval = 600 * time.Millisecond
	// maxIdleRounds is the number of rounds without a new response after which the remaining clients
	// count as gone.
	maxIdleRounds = 3
)

// Reset ends the connections to the backends, and returns their number for each.
//
// A client accepts a reset only with the exact sequence number, which neither conntrack nor sock_diag
// reveals. But it answers an unexpected SYN with an ACK that has the number (RFC 5961, section 4.2).
// The prompt is a SYN-ACK, because conntrack passes that on an established connection.
func (h Host) Reset(ctx context.Context, clients datapath.Clients, backends []datapath.FailedBackend) ([]int, error) {
	r, err := h.scope(clients, backends).list(sockdiag.Synchronized)
	err = errors.Join(err, r.run(ctx))
	return r.counts(), err
}

// ResetGone is like Reset for workloads that are gone. It spares the connections that have their FIN.
//
// After it has listed the connections, it asks which workloads' addresses are in use again. A connection with
// those may be a new one, so it is only prompted: the new owner's kernel resets it if it does not know it.
func (h Host) ResetGone(
	ctx context.Context, clients datapath.Clients, gone []datapath.FailedBackend, fates func() []datapath.Fate,
) ([]int, error) {
	r, err := h.scope(clients, gone).list(sockdiag.WithoutFIN)
	maps.DeleteFunc(r.pending, r.hasFIN)

	fateOf, doubtful := fates(), flows{}
	for t, f := range r.pending {
		if fateOf[f.backend] == datapath.Reused {
			doubtful[t] = f
		}
	}
	isSpared := func(_ tuple, f flow) bool { return fateOf[f.backend] != datapath.Vacant }
	maps.DeleteFunc(r.pending, isSpared)
	maps.DeleteFunc(r.listed, isSpared)

	prompted := make(chan error)
	go func() { prompted <- r.prompt(ctx, doubtful) }()
	err = errors.Join(err, r.run(ctx), <-prompted)
	return r.counts(), err
}

// reset is the progress of one attempt to end connections.
type reset struct {
	scope
	listed  flows // their conntrack entries go in the end
	pending flows // not yet known to be closed
	ended   flows // were sent a reset, or aborted

	// older were listed before the flows. Any other socket with a flow's ends has reused its port, and may
	// have reached a healthy backend of the same VIP.
	older socketsByNS

	// toBackends, if set, passes each client's reset on to its backend.
	toBackends *wire
}

// list finds the connections to end. After an error, it still returns the others.
func (s scope) list(states sockdiag.States) (reset, error) {
	older, socketsErr := s.listSockets(states)
	all, err := s.trackedFlows()
	maps.DeleteFunc(all, func(_ tuple, f flow) bool { return f.entry.Phase != conntrack.Connected })
	err = errors.Join(err, socketsErr, s.addSockets(all, older))

	r := reset{scope: s, older: older, listed: all, pending: maps.Clone(all), ended: flows{}}
	maps.DeleteFunc(r.pending, func(t tuple, _ flow) bool { return t.proto != "tcp" })
	return r, err
}

// hasFIN reports whether conntrack has seen the client of a flow receive its FIN.
func (reset) hasFIN(_ tuple, f flow) bool {
	return f.entry.Phase == conntrack.Connected && !f.entry.ClientMayWait()
}

func (r reset) counts() []int {
	counts := make([]int, len(r.backends))
	for _, f := range r.ended {
		counts[f.backend]++
	}
	return counts
}

func (r reset) run(ctx context.Context) (err error) {
	if len(r.pending) > 0 {
		err = r.exchange(ctx)
	}
	if ctx.Err() != nil {
		return err
	}
	// Without its entry, the next packet of a client that was missed reaches a backend that resets it.
	return errors.Join(err, r.forget(r.listed))
}

// exchange prompts the clients until they show that their connections are gone, or stop responding.
func (r reset) exchange(ctx context.Context) (err error) {
	w, err := r.openWire(ctx, r.NS, segmentsTo(r.pending.servers()))
	if err != nil { // a macvlan or ipvlan network has no namespace
		return errors.Join(ignoreGone(err), r.abortSockets())
	}
	defer w.close()

	for round, idle := 1, 0; idle < maxIdleRounds && len(r.pending) > 0 && ctx.Err() == nil; round, idle = round+1, idle+1 {
		before := len(r.ended)
		r.sendPrompts(w, r.pending)
		for p := range w.receive(time.Now().Add(promptInterval)) {
			r.handle(w, p)
			if len(r.pending) == 0 {
				break
			}
		}

		if round == 1 && ctx.Err() == nil {
			err = r.abortSockets()
		}
		if len(r.ended) > before {
			idle = 0
		}
	}
	return errors.Join(err, w.err)
}

func (s scope) sendPrompts(w *wire, all flows) {
	for t, f := range all {
		w.send(t.link, reply(t, flagSYN|flagACK, 0).frame(s.Gateway, f.mac))
	}
}

func (r reset) handle(w *wire, p packet) {
	f, isPending := r.pending[p.tuple]
	switch {
	case !isPending:
	case p.continuesConnection():
		w.send(p.link, p.reset().frame(r.Gateway, f.mac))
		if r.toBackends != nil && p.link == r.Uplink.Link {
			r.toBackends.send(r.Uplink.HostLink, p.abort().frame(r.Uplink.HostMAC, r.Uplink.MAC))
		}
		r.ended[p.tuple] = f
	default: // the client has no such connection, or uses the port for a new one
		delete(r.pending, p.tuple)
	}
}

// promptPauses cover the time from an endpoint's record until its container has the address, also at a boot.
var promptPauses = []time.Duration{
	promptInterval, promptInterval, promptInterval, promptInterval, promptInterval,
	time.Second, 2 * time.Second, 4 * time.Second, 8 * time.Second, 16 * time.Second,
}

// prompt makes each client send a segment from time to time, unless it shows that its connection is gone.
func (s scope) prompt(ctx context.Context, all flows) error {
	for _, pause := range promptPauses {
		if len(all) == 0 || ctx.Err() != nil {
			break
		}
		if err := s.promptOnce(ctx, all, pause); err != nil {
			return ignoreGone(err)
		}
	}
	return nil
}

// promptOnce listens only for resets, because the connections that continue may be busy.
func (s scope) promptOnce(ctx context.Context, all flows, pause time.Duration) error {
	w, err := s.openWire(ctx, s.NS, resetsTo(all.servers()))
	if err != nil {
		return err
	}
	defer w.close()

	s.sendPrompts(w, all)
	for p := range w.receive(time.Now().Add(pause)) {
		if delete(all, p.tuple); len(all) == 0 {
			break
		}
	}
	return w.err
}

// abortSockets closes the local sockets that are left, if the kernel can. A workload cannot answer a
// prompt that its firewall drops, or if it can no longer resolve a removed backend's address.
func (r reset) abortSockets() (err error) {
	type ends struct{ local, peer netip.AddrPort }
	byNS := map[datapath.NS]map[ends]tuple{}
	for t, f := range r.pending {
		if byNS[f.ns] == nil {
			byNS[f.ns] = map[ends]tuple{}
		}
		socket := ends{local: t.client, peer: t.server}
		if f.entry.IsDNAT() {
			socket = ends{local: f.entry.Source, peer: f.entry.Dest()}
		}
		byNS[f.ns][socket] = t
	}

	sockets := sockdiag.New(r.Resolver)
	for ns, left := range byNS {
		if ns == r.NS || sockets.CheckClose() != nil {
			continue
		}
		abortErr := sockets.Abort(ns, sockdiag.Synchronized, func(socket sockdiag.Socket) bool {
			t, isLeft := left[ends{local: socket.Local, peer: socket.Peer}]
			if _, isPending := r.pending[t]; !isLeft || !isPending || !r.older[ns][socket] {
				return false
			}
			r.ended[t] = r.pending[t]
			delete(r.pending, t)
			return true
		})
		err = errors.Join(err, ignoreGone(abortErr))
	}
	return err
}

// maxSeen bounds the connections that ResetOnUse remembers.
const maxSeen = 1 << 14

// ResetOnUse resets the connections that Reset cannot list, as soon as they send something. Those are
// the direct ones of opaque endpoints. If there are such endpoints, it runs until ctx is done.
func (h Host) ResetOnUse(
	ctx context.Context, clients datapath.Clients, backends []datapath.FailedBackend, report func(backend int),
) error {
	macs := map[string]datapath.MAC{}
	for _, p := range clients.Ports {
		if p.Opaque {
			macs[p.Link] = p.MAC
		}
	}
	if len(macs) == 0 {
		return nil
	}

	s := h.scope(clients, backends)
	w, err := h.openWire(ctx, s.NS, segmentsTo(slices.Collect(maps.Keys(s.byAddr))))
	if err != nil {
		return ignoreGone(err)
	}
	defer w.close()

	// A connection that opens now gets past its handshake only if the backend is back.
	isNew := map[tuple]bool{}
	for p := range w.receive(time.Time{}) {
		mac, isOpaque := macs[p.link]
		backend, failed := s.backendAt(p.server)
		if !isOpaque || !failed {
			continue
		}
		if len(isNew) == maxSeen {
			clear(isNew)
		}

		switch opened, seen := isNew[p.tuple]; {
		case p.opensConnection():
			isNew[p.tuple] = true
		case p.continuesConnection() && !opened:
			w.send(p.link, p.reset().frame(s.Gateway, mac))
			isNew[p.tuple] = false
			if !seen {
				report(backend)
			}
		}
	}
	return w.err
}
