//go:build linux

package daemon

import (
	"context"
	"fmt"
	"net/netip"
	"reflect"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
)

// routesEvery is between two records that differ in routes alone.
const routesEvery = 30 * time.Second

// fastPathLength bounds what a record says of the fast path, in characters: it is to fit a packet.
const fastPathLength = 100

// nodeRecord is what this node says of itself to all others.
type nodeRecord struct {
	m *member

	mu     sync.Mutex
	said   overlay.NodeRecord // last, without its number
	number uint64
	at     time.Time
}

// describe is what this node has to say of itself: where it is and what it can do.
func (r *nodeRecord) describe() (said overlay.NodeRecord, row overlay.Node, err error) {
	m := r.m
	row, ok := m.self()
	if !ok {
		return said, row, errRemoved
	}
	_, mtu, err := m.core.kernel.LinkMTU(m.at.Local())
	if err != nil {
		m.log.Warn("the data-path address is on no interface of this host; overlays reach nobody until it is back", "addr", m.at.Local(), "err", err)
		if mtu = r.said.MTU; mtu == 0 {
			mtu = 1500
		}
	}
	routes, err := m.core.kernel.Routes()
	if err != nil {
		return said, row, host.WithKind(err)
	}
	said = overlay.NodeRecord{
		V: 1, Place: m.facts().Place, Node: row.ID, Name: row.Name, MTU: mtu,
		Routes: routes[:min(len(routes), overlay.MaxRoutes)],
		Hello:  m.core.hello(), WireGuard: m.tunnels.Says(),
		FastPath: fmt.Sprintf("%.*s", fastPathLength, m.core.fastPath.Status().Host),
		Control:  netip.AddrPortFrom(m.at.Advertise, m.core.cfg.ControlPort),
		Gossip:   netip.AddrPortFrom(m.at.Advertise, m.core.cfg.GossipPort),
	}
	if m.at.DataPath.Is4() {
		said.DataPath4 = m.at.DataPath
	} else {
		said.DataPath6 = m.at.DataPath
	}
	return said, row, nil
}

// state says it under the next number, which is above another. The caller holds mu.
func (r *nodeRecord) state(said overlay.NodeRecord, row overlay.Node, above uint64) error {
	number, err := r.m.core.store.NextNumber(max(r.number, above))
	switch {
	case number == 0:
		return err
	case err != nil:
		// The disk may be full, and others must learn where this node is all the same. Should the
		// number come again after the next start, with something else under it, they say so.
		r.m.log.Error("keep the number of this node's record; it goes on with one of which the disk knows nothing", "err", err)
	}
	r.said, r.number, r.at = said, number, time.Now()
	said.Number = number
	s, err := overlay.Sign(overlay.DomainNodeRecord, r.m.cred.Identity().Key, said)
	if err != nil {
		return err
	}
	return r.m.gossip.Load().SetSelf(overlay.SignedNode{Identity: row.Identity, Record: s})
}

// reassert says it anew when others hold a record of this node that it does not remember.
func (r *nodeRecord) reassert(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case number := <-r.m.gossip.Load().Surpassed():
			if err := r.update(number); err != nil {
				r.m.log.Error("state this node anew", "above", number, "err", err)
			}
		}
	}
}

// update tells the others what has changed in this node, if anything has, and says it again where
// they hold a record that it does not remember, with a number that it has not passed.
func (r *nodeRecord) update(theirs uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, row, err := r.describe()
	if err != nil {
		return err
	}
	if r.number != 0 && theirs >= r.number {
		r.m.log.Warn("others hold another record of this node than it remembers; it states itself anew. Was its disk set back? If it was copied to another host, run `heddle leave --force` there and join again", "theirs", theirs, "own", r.number)
		return r.state(now, row, theirs)
	}
	if reflect.DeepEqual(now, r.said) {
		return nil
	}
	before := r.said
	before.Routes = now.Routes
	if reflect.DeepEqual(now, before) && time.Since(r.at) < routesEvery {
		return nil
	}
	return r.state(now, row, 0)
}
