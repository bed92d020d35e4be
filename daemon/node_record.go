//go:build linux

package daemon

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/daemon/advertise"
	"github.com/heddle-net/heddle/daemon/hookdir"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
)

// routesInterval is the minimum time between two records that differ only in their routes or by the
// loss of further addresses. It also limits the records that a flapping interface causes.
const routesInterval = 30 * time.Second

// fastPathIntervalPerNode scales the same for the fast path's status, up to routesInterval. The status
// changes several times at each start, and every node has to verify each record.
const fastPathIntervalPerNode = 100 * time.Millisecond

// republishRetry is the pause after a record could not be published.
const republishRetry = time.Second

// maxFastPathLength limits the fast path status, in characters, so that a record fits in a packet.
const maxFastPathLength = 100

// fallbackMTU is announced if the MTU of the data-path interface has never been read.
const fallbackMTU = 1500

// nodeRecord publishes this node's signed description through gossip.
type nodeRecord struct {
	m            *member
	deferred     wake.Signal  // sent when a change is held back until heldUntil
	stateChanged wake.Signal  // sent when the cluster state changes
	hooksChanged wake.Signal  // sent when a hook was installed or removed
	pathMTU      atomic.Int64 // see smallestPathMTU

	gatewayChanged wake.Signal // sent when gatewayTerms may have to change
	gatewayTerms   atomic.Pointer[map[netip.Addr]uint64]

	mu        sync.Mutex
	last      overlay.NodeRecord // the last record published, without its number
	number    uint64
	published time.Time
	heldUntil time.Time
}

func newNodeRecord(m *member) *nodeRecord {
	return &nodeRecord{m: m, deferred: wake.New(), stateChanged: wake.New(), gatewayChanged: wake.New(), hooksChanged: wake.New()}
}

// describe builds this node's record from its current addresses and capabilities.
func (r *nodeRecord) describe() (record overlay.NodeRecord, row overlay.Node, err error) {
	m := r.m
	row, ok := m.self()
	if !ok {
		return record, row, errRemoved
	}

	_, mtu, err := m.core.kernel.LinkMTU(m.addrs.Local())
	if err != nil {
		m.log.Warn("data-path address is not assigned to any interface; overlay traffic to other nodes fails until it is restored",
			"addr", m.addrs.Local(), "err", err)
		mtu = cmp.Or(r.last.InterfaceMTU(), fallbackMTU)
	}
	routes, err := m.core.kernel.Routes()
	if err != nil {
		return record, row, host.WithKind(err)
	}
	candidates, err := m.core.candidates()
	if err != nil {
		return record, row, err
	}

	record = overlay.NodeRecord{
		V:            1,
		Place:        m.state().Place,
		Node:         row.ID,
		Name:         row.Name,
		MTU:          mtu,
		Routes:       routes[:min(len(routes), overlay.MaxRoutes)],
		Hello:        m.core.hello(),
		Boot:         host.BootID(),
		WireGuard:    m.tunnels.Advertised(),
		FastPath:     fmt.Sprintf("%.*s", maxFastPathLength, m.core.fastPath.Status().Host),
		Control:      m.advertised(m.core.cfg.ControlPort),
		Gossip:       m.advertised(m.core.cfg.GossipPort),
		Private:      m.privateAddr(),
		Host:         m.addrs.Host,
		Addrs:        advertise.Further(advertise.Follow(m.addrs, candidates), candidates, m.isNATed()),
		GatewayTerms: r.currentGatewayTerms(),
		Metrics:      m.core.cfg.MetricsListener(),
		NoIPv6:       hostinfo.LacksIPv6(),
	}
	if row.Role == overlay.Manager {
		record.Hooks = hookdir.Default.Names()
	}
	if pathMTU := int(r.pathMTU.Load()); pathMTU != 0 && pathMTU < mtu {
		record.MTU = pathMTU
		record.LinkMTU = mtu
	}
	if m.addrs.DataPath.Is4() {
		record.DataPath4 = m.addrs.DataPath
	} else {
		record.DataPath6 = m.addrs.DataPath
	}
	return record, row, nil
}

// publish signs and gossips a record with a sequence number greater than both the previous one and
// above. The caller must hold r.mu.
func (r *nodeRecord) publish(record overlay.NodeRecord, row overlay.Node, above uint64) error {
	number, err := r.m.core.store.NextNumber(max(r.number, above))
	if number == 0 {
		return err
	}
	if err != nil {
		// The disk may be full, but peers still need this node's address. If the number is reused
		// for a different record after a restart, they report the conflict.
		r.m.log.Error("failed to save the node record's sequence number; publishing anyway", "err", err)
	}
	r.number = number // it is used up, even if the rest fails

	numbered := record
	numbered.Number = number
	signed, err := overlay.Sign(overlay.DomainNodeRecord, r.m.cred.Identity().Key, numbered)
	if err != nil {
		return err
	}
	if err := r.m.gossip.Load().SetSelf(overlay.SignedNode{Identity: row.Identity, Record: signed}); err != nil {
		return err
	}
	r.markPublished(record, number)
	return nil
}

// markPublished remembers the current record. The caller must hold r.mu.
func (r *nodeRecord) markPublished(record overlay.NodeRecord, number uint64) {
	r.last = record
	r.number = number
	r.published = time.Now()
}

// resume continues with the record that was saved before a restart, if it is the last one published
// and still describes this node. Every peer would have to verify, apply and save a new one.
func (r *nodeRecord) resume(saved overlay.Signed) {
	r.mu.Lock()
	defer r.mu.Unlock()

	lastNumber, err := r.m.core.store.LastNumber()
	if err != nil {
		return
	}
	var old overlay.NodeRecord
	if err := saved.Decode(overlay.DomainNodeRecord, &old); err != nil || old.Number != lastNumber {
		return
	}

	current, row, err := r.describe()
	if err != nil {
		return // update reports it
	}
	current.Number, current.FastPath = old.Number, old.FastPath
	if body, err := json.Marshal(current); err != nil || !bytes.Equal(body, saved.Body) {
		return
	}

	if err := r.m.gossip.Load().ResumeSelf(overlay.SignedNode{Identity: row.Identity, Record: saved}); err != nil {
		return
	}
	current.Number = 0
	r.markPublished(current, lastNumber)
}

// reassert republishes the record when peers hold one for this node that it does not recognize, and
// publishes changes that update has held back.
func (r *nodeRecord) reassert(ctx context.Context) error {
	var due <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-r.deferred:
			r.mu.Lock()
			due = time.After(time.Until(r.heldUntil))
			r.mu.Unlock()
		case <-due:
			due = nil
			r.republish()
		case <-r.hooksChanged:
			r.republish()
		case number := <-r.m.gossip.Load().Superseded():
			if err := r.update(number); err != nil {
				lasting.Error(r.m.log, republishRetry, "failed to republish the node record", "above", number, "err", err)
			}
		}
	}
}

// refresh publishes the record if it has changed.
func (r *nodeRecord) refresh() error { return r.update(0) }

// republish is refresh for background tasks: it logs a failure instead of returning it.
func (r *nodeRecord) republish() {
	if err := r.refresh(); err != nil && !errors.Is(err, errRemoved) {
		lasting.Error(r.m.log, republishRetry, "failed to republish the node record", "err", err)
	}
}

// update publishes the record if it has changed. unrecognized is the sequence number of a record
// that peers hold and this node does not recognize, or 0. If this node has not passed that number,
// it republishes with a higher one.
func (r *nodeRecord) update(unrecognized uint64) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer func() {
		// The signing key may have been rotated meanwhile, and a caller reports each change only once.
		if err != nil && !errors.Is(err, errRemoved) {
			r.heldUntil = time.Now().Add(republishRetry)
			r.deferred.Send()
		}
	}()

	current, row, err := r.describe()
	if err != nil {
		return err
	}
	if r.number != 0 && unrecognized >= r.number {
		r.m.log.Warn("peers hold an unrecognized record for this node, so its disk was rolled back or cloned; republishing. If it was cloned, run `heddle leave --force` on the clone and join again",
			"theirs", unrecognized, "own", r.number)
		return r.publish(current, row, unrecognized)
	}

	if reflect.DeepEqual(current, r.last) {
		return nil
	}
	r.heldUntil = r.published.Add(publishInterval(r.last, current, len(r.m.state().Nodes)))
	if time.Now().Before(r.heldUntil) {
		r.deferred.Send()
		return nil
	}
	return r.publish(current, row, 0)
}

// publishInterval returns the minimum time between two different records in a cluster of the given size.
func publishInterval(last, next overlay.NodeRecord, nodes int) time.Duration {
	// A new address may be the only one at which some peers can reach this node.
	hasNewAddr := slices.ContainsFunc(next.Addrs, func(a netip.Addr) bool { return !slices.Contains(last.Addrs, a) })
	fastPathChanged := last.FastPath != next.FastPath
	last.Routes, last.Addrs, last.FastPath = next.Routes, next.Addrs, next.FastPath
	switch {
	case hasNewAddr, !reflect.DeepEqual(last, next):
		return 0
	case fastPathChanged:
		return min(time.Duration(nodes)*fastPathIntervalPerNode, routesInterval)
	}
	return routesInterval
}
