//go:build linux

package daemon

import (
	"errors"
	"io/fs"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
)

// membership is the cluster that this node is in, or none, and what runs for that. Init, join and
// leave change it, and so does a host that gets other addresses.
type membership struct {
	*parts
	shown rpc.Readable // this node, as others read it

	news  func()      // called when the cluster's facts have changed
	twins chan error  // size 1: why this node must give way to another host that has its identity
	past  wake.Signal // sent while the only manager is here, and nodes have heard more of it

	followed atomic.Int32 // ways that are traced here for other nodes at the moment

	asked  sync.Mutex // held while init, join or leave runs
	change sync.Mutex // held while membership changes: by those, or with the host's addresses

	mu      sync.Mutex
	member  *member       // nil in no cluster
	lone    *lone         // nil in a cluster, and while the node has no networks of its own
	removed *pki.Identity // of a node that was removed and has not left; there is no member then
	why     error         // the same, in words
}

// newMembership loads the networks that are this node's own, which it has in any cluster.
func newMembership(p *parts, self rpc.Readable, news func()) (d *membership, err error) {
	d = &membership{
		parts: p, shown: self, news: news, twins: make(chan error, 1), past: wake.New(),
	}
	p.own, err = localnet.Open(localnet.Config{
		Store: p.store, Routes: d.avoided, Random: random, IPAM: p.lender,
		News: wake.New(),
	})
	return d, err
}

// avoided is where this node's own networks are not to be: what the host routes, and a
// cluster's pools.
func (d *membership) avoided() ([]netip.Prefix, error) {
	routes, err := d.datapath().Routes()
	if m := d.current(); m != nil {
		routes = append(routes, m.facts().Params.Pools...)
	}
	return routes, err
}

// resume goes on as the node was when the last daemon ended.
func (d *membership) resume() error {
	d.mu.Lock()
	d.removed, d.why = nil, nil
	d.mu.Unlock()
	id, err := d.loadIdentity()
	lock, _ := d.disk.get()
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case id.Locked() && lock.Key == nil:
		d.keepOut(id, errLocked)
		return nil
	case id.Member():
		if id, lock, err = id.Unlock(lock.Key); err != nil {
			return err
		}
		d.disk.set(lock, nil)
		d.store.UseLock(lock.Lock)
		if err := d.enter(id); err != nil {
			return err
		}
	}
	if _, why := d.shutOut(); d.current() != nil || why == errNoFacts {
		return nil // without facts its workloads go on as they are
	}
	return d.goOnAlone()
}

func (d *membership) current() *member {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.member
}

// joined is the member, or an error that says how to become one.
func (d *membership) joined() (*member, error) {
	if m := d.current(); m != nil {
		return m, nil
	}
	if _, why := d.shutOut(); why != nil {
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
func (d *membership) shutOut() (*pki.Identity, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.removed, d.why
}

// enter starts what a member runs, from what its disk has. Nobody speaks with a node that was
// removed: it runs nothing of a member, and its overlays go.
func (d *membership) enter(id pki.Identity) error {
	f, err := d.store.LoadFacts()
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
		d.keepOut(id, why)
		return nil
	}
	at, err := d.store.LoadAddresses()
	if err != nil {
		return err
	}
	disk := netip.AddrPortFrom(at.Advertise, d.cfg.ControlPort)
	if why := inUse(id, disk, f.Nodes[id.Node].Control); why != nil {
		d.keepOut(id, why)
		return nil
	}
	if at, err = d.follow(at); err != nil {
		return err
	}
	m, err := openMember(d, id, at, nil)
	if err != nil {
		return err
	}
	if err := m.build(nil); err != nil {
		m.stop()
		return err
	}
	m.answer(nil)
	d.become(m)
	return nil
}

// become makes a member that is whole the one that answers for this node.
func (d *membership) become(m *member) {
	m.run()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.member, d.lone = m, nil
}

// beginChange keeps init, join and leave apart; end lets the next one in.
func (d *membership) beginChange() (end func(), err error) {
	if !d.asked.TryLock() {
		return nil, overlay.Errorf(overlay.InUse,
			"this node is joining or leaving a cluster right now; try again when that has ended")
	}
	d.change.Lock()
	return func() { d.change.Unlock(); d.asked.Unlock() }, nil
}

// outside refuses when this node is in a cluster. Called with change held.
func (d *membership) outside() error {
	if m := d.current(); m != nil {
		return overlay.Errorf(overlay.Exists,
			"this node is in cluster %.12s already; `heddle leave` takes it out first",
			m.place().Cluster)
	}
	if _, why := d.shutOut(); why != nil {
		return why
	}
	return nil
}

// stop ends what a member runs, or a node in no cluster, and waits for it.
func (d *membership) stop() {
	d.closeLone()
	d.mu.Lock()
	m := d.member
	d.member = nil
	d.mu.Unlock()
	if m != nil {
		m.stop()
	}
}
