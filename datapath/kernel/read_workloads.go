package kernel

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// readParents reads the parents of the desired links. It must run before the links are read.
func (r *reader) readParents() error {
	for _, want := range r.want.links {
		key := want.Child.Parent
		if _, isRead := r.parents[key]; isRead || key.Name == "" {
			continue
		}

		parent, err := r.k.linkByKey(key)
		isMissing := errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENOENT)
		if err != nil && !isMissing {
			return fmt.Errorf("failed to read link %s: %w", key.Name, err)
		}
		r.parents[key] = parent

		if wantParent := r.want.links[key]; wantParent == nil || wantParent.Kind == datapath.VLAN {
			r.state.Parents[key] = datapath.Parent{
				Index: parent.Index,
				MTU:   parent.MTU,
				MAC:   parent.MAC,
				Up:    parent.Up,
			}
		}
	}
	return nil
}

// linkByKey opens a link's namespace and looks the link up.
func (k *Kernel) linkByKey(key datapath.LinkKey) (rtnl.Link, error) {
	n, err := k.openNamespace(key.NS)
	if err != nil {
		return rtnl.Link{}, err
	}
	return n.LinkByName(key.Name)
}

// readWorkloadLinks reads heddle's links in workload namespaces.
func (r *reader) readWorkloadLinks() error {
	r.findLeftoverLinks()
	for key, want := range r.want.links {
		// readNS has already read the links in the host's namespace.
		if want.InWorkload() && key.NS != hostNS {
			r.k.leftoverLinks[key] = true
		}
	}

	for key := range r.k.leftoverLinks {
		exists, err := r.readWorkloadLink(key)
		isUnavailable := datapath.FaultOf(err) != "" || errors.Is(err, unix.ENOENT)
		if err != nil && !isUnavailable {
			return fmt.Errorf("failed to read link %s in %s: %w", key.Name, key.NS, err)
		}
		// If it is unavailable, recreating the link reports the cause, or creates the namespace first.
		if isUnavailable || !exists {
			delete(r.k.leftoverLinks, key)
		}
	}

	for key, want := range r.want.guards {
		if want.Egress && r.k.noEgressHook { // this kernel cannot have the guard, so it is not drift
			r.state.SourceGuards[key] = *want
		}
	}
	return nil
}

// readWorkloadLink reads one of heddle's links in a workload's namespace, and reports whether the
// link or its source guard exists.
func (r *reader) readWorkloadLink(key datapath.LinkKey) (exists bool, err error) {
	n, err := r.k.openNamespace(key.NS)
	if err != nil {
		return false, err
	}
	if err := r.readSourceGuards(key.NS, n); err != nil {
		return false, err
	}
	_, hasGuard := r.state.SourceGuards[key]

	link, err := n.LinkByName(key.Name)
	if errors.Is(err, unix.ENODEV) {
		return hasGuard, nil
	}
	if err != nil {
		return true, err
	}
	if !link.Ours() {
		return hasGuard, nil
	}

	if err := r.addLink(key.NS, n.Conn, link, nil); err != nil {
		return true, err
	}
	return true, r.readAddresses(key.NS, n.Conn, map[int32]rtnl.Link{link.Index: link}, false)
}

// readChild fills in the attributes that a link derives from its parent. A link whose parent has
// been renamed is reported with the desired parent.
func (r *reader) readChild(row *datapath.Link, link rtnl.Link) {
	row.Child = link.Child
	want := r.want.links[row.Key()]
	if want == nil {
		return
	}

	row.HandoverAddrs = want.HandoverAddrs
	parent := r.parents[want.Child.Parent]
	isParentMissing := parent.Index == 0
	if isParentMissing || parent.Index == link.Peer {
		row.Child.Parent = want.Child.Parent
	}

	// A desired MAC or MTU of zero leaves the value to the kernel.
	if want.MAC == (datapath.MAC{}) {
		row.MAC = datapath.MAC{}
	}
	if want.MTU == 0 && (isParentMissing || parent.MTU == link.MTU) {
		row.MTU = 0
	}
}
