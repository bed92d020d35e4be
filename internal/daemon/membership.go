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

// membership is the cluster that this node is in, or none, and what runs for that. Init, join and
// leave change it, and so does a host that gets other addresses.
type membership struct {
	core  *core
	shown rpc.Readable // this node, as others read it

	news  func()      // called when the cluster's facts have changed
	twins chan error  // size 1: why this node must give way to another host that has its identity
	past  wake.Signal // sent while the only manager is here, and nodes have heard more of it

	asked  sync.Mutex // held while init, join or leave runs
	change sync.Mutex // held while membership changes: by those, or with the host's addresses

	mu      sync.Mutex
	member  *member       // nil in no cluster
	lone    *lone         // nil in a cluster, and while the node has no networks of its own
	removed *pki.Identity // of a node that was removed and has not left; there is no member then
	why     error         // the same, in words
}

// newMembership loads the networks that are this node's own, which it has in any cluster.
func newMembership(p *core, self rpc.Readable, news func()) (ms *membership, err error) {
	ms = &membership{
		core: p, shown: self, news: news, twins: make(chan error, 1), past: wake.New(),
	}
	p.own, err = localnet.Open(localnet.Config{
		Store: p.store, Routes: ms.avoided, Random: random, IPAM: p.lender,
		News: wake.New(),
	})
	return ms, err
}

// avoided is where this node's own networks are not to be: what the host routes, and a
// cluster's pools.
func (ms *membership) avoided() ([]netip.Prefix, error) {
	routes, err := ms.core.datapath().Routes()
	if m := ms.current(); m != nil {
		routes = append(routes, m.facts().Params.Pools...)
	}
	return routes, err
}

// resume goes on as the node was when the last daemon ended.
func (ms *membership) resume() error {
	ms.mu.Lock()
	ms.removed, ms.why = nil, nil
	ms.mu.Unlock()
	id, err := ms.core.loadIdentity()
	lock, _ := ms.core.disk.get()
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case id.Locked() && lock.Key == nil:
		ms.keepOut(id, errLocked)
		return nil
	case id.Member():
		if id, lock, err = id.Unlock(lock.Key); err != nil {
			return err
		}
		ms.core.disk.set(lock, nil)
		ms.core.store.UseLock(lock.Lock)
		if err := ms.enter(id); err != nil {
			return err
		}
	}
	if _, why := ms.shutOut(); ms.current() != nil || why == errNoFacts {
		return nil // without facts its workloads go on as they are
	}
	return ms.goOnAlone()
}

func (ms *membership) current() *member {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.member
}

// joined is the member, or an error that says how to become one.
func (ms *membership) joined() (*member, error) {
	if m := ms.current(); m != nil {
		return m, nil
	}
	if _, why := ms.shutOut(); why != nil {
		return nil, why
	}
	return nil, overlay.Errorf(overlay.NotMember,
		"this node is in no cluster; make one with `heddle init`, or join one with `heddle join HOST --token T`")
}

var errRemoved = overlay.Errorf(overlay.NotMember,
	"this node was removed from the cluster; run `heddle leave --force`, then join again")

// errNoFacts is of a node that has lost its store and the copy of it.
var errNoFacts = overlay.Errorf(overlay.NotMember,
	"this node has lost what it knew of its cluster, and no longer finds the managers (node.db, and its copy); its workloads go on as they are: run `heddle leave --force`, then join again")

// shutOut is why this node is not in the cluster that it has not left, and who it is there, or nil.
func (ms *membership) shutOut() (*pki.Identity, error) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.removed, ms.why
}

// enter starts what a member runs, from what its disk has. Nobody speaks with a node that was
// removed: it runs nothing of a member, and its overlays go.
func (ms *membership) enter(id pki.Identity) error {
	f, err := ms.core.store.LoadFacts()
	if err != nil {
		return err
	}
	var why error
	switch {
	case f == nil:
		why = errNoFacts
	case f.Removed(id.Node):
		why = errRemoved
	}
	if why != nil {
		ms.keepOut(id, why)
		return nil
	}
	at, err := ms.core.store.LoadAddresses()
	if err != nil {
		return err
	}
	disk := netip.AddrPortFrom(at.Advertise, ms.core.cfg.ControlPort)
	if why := inUse(id, disk, f.Nodes[id.Node].Control); why != nil {
		ms.keepOut(id, why)
		return nil
	}
	if at, err = ms.follow(at); err != nil {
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
	m.answer(nil)
	ms.become(m)
	return nil
}

// become makes a member that is whole the one that answers for this node.
func (ms *membership) become(m *member) {
	m.run()
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.member, ms.lone = m, nil
}

// beginChange keeps init, join and leave apart; end lets the next one in.
func (ms *membership) beginChange() (end func(), err error) {
	if !ms.asked.TryLock() {
		return nil, overlay.Errorf(overlay.InUse,
			"this node is joining or leaving a cluster right now; try again when that has ended")
	}
	ms.change.Lock()
	return func() { ms.change.Unlock(); ms.asked.Unlock() }, nil
}

// outside refuses when this node is in a cluster. Called with change held.
func (ms *membership) outside() error {
	if m := ms.current(); m != nil {
		return overlay.Errorf(overlay.Exists,
			"this node is in cluster %.12s already; `heddle leave` takes it out first",
			m.place().Cluster)
	}
	if _, why := ms.shutOut(); why != nil {
		return why
	}
	return nil
}

// stop ends what a member runs, or a node in no cluster, and waits for it.
func (ms *membership) stop() {
	ms.closeLone()
	ms.mu.Lock()
	m := ms.member
	ms.member = nil
	ms.mu.Unlock()
	if m != nil {
		m.stop()
	}
}
