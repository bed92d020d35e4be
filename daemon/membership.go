//go:build linux

package daemon

import (
	"errors"
	"io/fs"
	"net/netip"
	"sync"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
)

// membership tracks which cluster this node is in, if any, and owns the member or standalone agent
// that runs accordingly. It changes on init, join and leave, and when the host's addresses change.
type membership struct {
	core      *core
	inspector peerQueries // serves other nodes' queries

	onChange   func()      // called when the cluster state has changed
	duplicate  chan error  // capacity 1; receives the error when another host has this node's identity
	rolledBack wake.Signal // sent while this node is the only manager and other nodes are ahead of it
	natChanged wake.Signal // see watchNAT

	requestMu sync.Mutex // held during a requested change, such as init, join or leave
	changeMu  sync.Mutex // held during any membership change, including a change of address

	mu          sync.Mutex
	member      *member          // nil outside a cluster
	moved       chan struct{}    // closed when the latest change of address has ended; nil before the first
	standalone  *standaloneAgent // nil in a cluster, or if there are no node-local networks
	excludedID  *pki.Identity    // set, instead of member, if the node is excluded from a cluster that it has not left
	excludedErr error            // the reason for the exclusion
}

// newMembership creates the membership and loads the node-local networks, which are independent of
// any cluster.
func newMembership(c *core, self peerQueries, onChange func()) (ms *membership, err error) {
	ms = &membership{
		core:       c,
		inspector:  self,
		onChange:   onChange,
		duplicate:  make(chan error, 1),
		rolledBack: wake.New(),
		natChanged: wake.New(),
	}
	c.localNets, err = localnet.Open(localnet.Config{
		Store:   c.store,
		Routes:  ms.reservedPrefixes,
		Random:  random,
		IPAM:    c.findIPAM,
		Updates: wake.New(),
	})
	return ms, err
}

// reservedPrefixes returns the prefixes that node-local networks must avoid: the host's routes and
// the cluster's address pools.
func (ms *membership) reservedPrefixes() ([]netip.Prefix, error) {
	routes, err := ms.core.datapath().Routes()
	if m := ms.current(); m != nil {
		routes = append(routes, m.state().Params.Pools...)
	}
	return routes, err
}

// resume restores the membership that the node had when the daemon last stopped.
func (ms *membership) resume() error {
	ms.clearExclusion()

	id, err := ms.core.loadIdentity()
	hasIdentity := !errors.Is(err, fs.ErrNotExist)
	if hasIdentity && err != nil {
		return err
	}

	lock, _ := ms.core.diskLock.get()
	if hasIdentity && id.Locked() && lock.Key == nil {
		ms.exclude(id, errLocked)
		return nil
	}
	isMember := hasIdentity && id.Member()
	if isMember {
		if id, lock, err = id.Unlock(lock.Key); err != nil {
			return err
		}
		ms.core.diskLock.set(lock, nil)
		ms.core.store.UseLock(lock.Lock)
	}

	ms.core.restoreAuditEvents()
	if isMember {
		if err := ms.startMember(id); err != nil {
			return err
		}
	}

	if ms.current() != nil {
		return nil
	}
	if _, reason := ms.exclusion(); reason == errNoState {
		return nil // without cluster state, leave the workloads untouched
	}
	return ms.runStandalone()
}

// current returns the member, or nil outside a cluster.
func (ms *membership) current() *member {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.member
}

// joined returns the member, or an error that explains how to become one.
func (ms *membership) joined() (*member, error) {
	if m := ms.current(); m != nil {
		return m, nil
	}
	if _, reason := ms.exclusion(); reason != nil {
		return nil, reason
	}
	return nil, overlay.Errorf(overlay.NotMember,
		"this node is not in a cluster; create one with `heddle init`, or join one with `heddle join HOST --token T`")
}

var errRemoved = overlay.Errorf(overlay.NotMember,
	"this node was removed from the cluster; run `heddle leave --force`, then join again")

// errNoState means that the node has lost both its store and the store's copy.
var errNoState = overlay.Errorf(overlay.NotMember,
	"this node has lost its cluster state (node.db and its copy) and cannot find the managers, but its workloads keep running; run `heddle leave --force`, then join again")

// exclusion returns this node's identity and the reason if it is excluded from a cluster that it
// has not left, for example because it was removed or is locked. Otherwise both are nil.
func (ms *membership) exclusion() (*pki.Identity, error) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.excludedID, ms.excludedErr
}

// clearExclusion forgets that this node was excluded.
func (ms *membership) clearExclusion() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.excludedID, ms.excludedErr = nil, nil
}

// startMember starts a member from the saved state. A removed node is excluded instead, because
// other nodes reject it: it runs no member and loses its overlays.
func (ms *membership) startMember(id pki.Identity) error {
	state, err := ms.core.store.LoadClusterState()
	if err != nil {
		return err
	}
	if state == nil {
		ms.exclude(id, errNoState)
		return nil
	}
	if state.Removed(id.Node) {
		ms.exclude(id, errRemoved)
		return nil
	}

	addrs, err := ms.core.store.LoadAddresses()
	if err != nil {
		return err
	}
	savedControl := netip.AddrPortFrom(addrs.Advertise, ms.core.cfg.ControlPort)
	if reason := checkDuplicate(id, savedControl, state.Nodes[id.Node].Control); reason != nil {
		ms.exclude(id, reason)
		return nil
	}
	if addrs, err = ms.followAddresses(addrs); err != nil {
		return err
	}

	m, err := ms.openMember(id, addrs, nil)
	if err != nil {
		return err
	}
	if err := m.build(nil); err != nil {
		m.stop()
		return err
	}
	m.serveControl(nil)
	ms.activate(m)
	return nil
}

// activate starts a fully built member and makes it the current one.
func (ms *membership) activate(m *member) {
	m.run()

	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.member = m
	ms.standalone = nil
}

// beginChange fails if another requested membership change is in progress. Otherwise the caller
// must call end when it is done.
func (ms *membership) beginChange() (end func(), err error) {
	if !ms.requestMu.TryLock() {
		return nil, overlay.Errorf(overlay.InUse,
			"this node is already joining or leaving a cluster; try again when that has finished")
	}
	ms.changeMu.Lock()
	return func() {
		ms.changeMu.Unlock()
		ms.requestMu.Unlock()
	}, nil
}

// checkNotMember returns an error if this node is in a cluster. The caller must hold ms.changeMu.
func (ms *membership) checkNotMember() error {
	if m := ms.current(); m != nil {
		return overlay.Errorf(overlay.Exists,
			"this node is already in cluster %.12s; run `heddle leave` first", m.clusterID())
	}
	_, reason := ms.exclusion()
	return reason
}

// stop stops the member or the standalone agent and waits for it.
func (ms *membership) stop() {
	ms.stopStandalone()

	ms.mu.Lock()
	m := ms.member
	ms.member = nil
	ms.mu.Unlock()
	if m != nil {
		m.stop()
	}
}

// exclude records that this node cannot act as a member of its cluster, and why.
func (ms *membership) exclude(id pki.Identity, reason error) {
	ms.core.log.Warn(reason.Error(), "node", id.Node)

	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.member = nil
	ms.excludedID, ms.excludedErr = &id, reason
}
