//go:build linux

package daemon

import (
	"errors"
	"io/fs"
	"net/netip"
	"sync"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
)

// membership tracks which cluster this node is in, if any, and owns the member or standalone agent
// that runs accordingly. It changes on init, join and leave, and when the host's addresses change.
type membership struct {
	core     *core
	readable rpc.Inspector // serves other nodes' queries

	onChange   func()      // called when the cluster state has changed
	duplicate  chan error  // capacity 1; receives the error when another host has this node's identity
	rolledBack wake.Signal // sent while this node is the only manager and other nodes are ahead of it

	request sync.Mutex // held during a requested change, such as init, join or leave
	change  sync.Mutex // held during any membership change, including a change of address

	mu          sync.Mutex
	member      *member          // nil outside a cluster
	standalone  *standaloneAgent // nil in a cluster, or if there are no node-local networks
	excludedID  *pki.Identity    // set, instead of member, if the node is excluded from a cluster that it has not left
	excludedErr error            // the reason for the exclusion
}

// newMembership creates the membership and loads the node-local networks, which are independent of
// any cluster.
func newMembership(c *core, self rpc.Inspector, onChange func()) (ms *membership, err error) {
	ms = &membership{
		core: c, readable: self, onChange: onChange, duplicate: make(chan error, 1), rolledBack: wake.New(),
	}
	c.localNets, err = localnet.Open(localnet.Config{
		Store: c.store, Routes: ms.reservedPrefixes, Random: random, IPAM: c.findIPAM,
		News: wake.New(),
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
	ms.mu.Lock()
	ms.excludedID, ms.excludedErr = nil, nil
	ms.mu.Unlock()
	id, err := ms.core.loadIdentity()
	lock, _ := ms.core.disk.get()
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case id.Locked() && lock.Key == nil:
		ms.exclude(id, errLocked)
		return nil
	case id.Member():
		if id, lock, err = id.Unlock(lock.Key); err != nil {
			return err
		}
		ms.core.disk.set(lock, nil)
		ms.core.store.UseLock(lock.Lock)
		if err := ms.startMember(id); err != nil {
			return err
		}
	}
	if _, why := ms.exclusion(); ms.current() != nil || why == errNoState {
		return nil // without cluster state, leave the workloads untouched
	}
	return ms.runStandalone()
}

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
	if _, why := ms.exclusion(); why != nil {
		return nil, why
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

// startMember starts a member from the saved state. A removed node is excluded instead, because
// other nodes reject it: it runs no member and loses its overlays.
func (ms *membership) startMember(id pki.Identity) error {
	f, err := ms.core.store.LoadClusterState()
	if err != nil {
		return err
	}
	var why error
	switch {
	case f == nil:
		why = errNoState
	case f.Removed(id.Node):
		why = errRemoved
	}
	if why != nil {
		ms.exclude(id, why)
		return nil
	}
	at, err := ms.core.store.LoadAddresses()
	if err != nil {
		return err
	}
	disk := netip.AddrPortFrom(at.Advertise, ms.core.cfg.ControlPort)
	if why := checkDuplicate(id, disk, f.Nodes[id.Node].Control); why != nil {
		ms.exclude(id, why)
		return nil
	}
	if at, err = ms.followAddresses(at); err != nil {
		return err
	}
	m, err := ms.openMember(id, at, nil)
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
	ms.member, ms.standalone = m, nil
}

// beginChange fails if another requested membership change is in progress. Otherwise the caller
// must call end when it is done.
func (ms *membership) beginChange() (end func(), err error) {
	if !ms.request.TryLock() {
		return nil, overlay.Errorf(overlay.InUse,
			"this node is already joining or leaving a cluster; try again when that has finished")
	}
	ms.change.Lock()
	return func() { ms.change.Unlock(); ms.request.Unlock() }, nil
}

// checkNotMember returns an error if this node is in a cluster. The caller must hold ms.change.
func (ms *membership) checkNotMember() error {
	if m := ms.current(); m != nil {
		return overlay.Errorf(overlay.Exists,
			"this node is already in cluster %.12s; run `heddle leave` first",
			m.place().Cluster)
	}
	if _, why := ms.exclusion(); why != nil {
		return why
	}
	return nil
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
