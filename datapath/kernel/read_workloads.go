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
		at := want.Child.Parent
		if _, known := r.parents[at]; known || at.Name == "" {
			continue
		}

		var parent rtnl.Link
		h, err := r.k.openNamespace(at.NS)
		if err == nil {
			parent, err = h.LinkByName(at.Name)
		}
		if err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("failed to read link %s: %w", at.Name, err)
		}

		r.parents[at] = parent
		if own := r.want.links[at]; own == nil || own.Kind == datapath.VLAN {
			r.state.Parents[at] = datapath.Parent{Index: parent.Index, MTU: parent.MTU, MAC: parent.MAC, Up: parent.Up}
		}
	}
	return nil
}

// readWorkloadLinks reads heddle's links in workload namespaces.
func (r *reader) readWorkloadLinks() error {
	r.findLeftoverLinks()
	for key, want := range r.want.links {
		// readNS has already read the links in the host's namespace.
		if want.InWorkload() && key.NS != (datapath.NS{}) {
			r.k.leftoverLinks[key] = true
		}
	}

	for key := range r.k.leftoverLinks {
		exists, err := r.readWorkloadLink(key)
		// Recreating the link reports the cause, or creates the namespace first.
		if datapath.FaultOf(err) != "" || errors.Is(err, unix.ENOENT) {
			exists, err = false, nil
		}
		if err != nil {
			return fmt.Errorf("failed to read link %s in %s: %w", key.Name, key.NS, err)
		}
		if !exists {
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
	h, err := r.k.openNamespace(key.NS)
	if err != nil {
		return false, err
	}
	if err := r.readSourceGuards(key.NS, h); err != nil {
		return false, err
	}
	_, exists = r.state.SourceGuards[key]

	l, err := h.LinkByName(key.Name)
	if errors.Is(err, unix.ENODEV) || err == nil && !l.Ours() {
		return exists, nil
	}
	if err != nil {
		return true, err
	}

	if err := r.addLink(key.NS, h.Conn, l, nil); err != nil {
		return true, err
	}
	return true, r.readAddresses(key.NS, h.Conn, map[int32]rtnl.Link{l.Index: l}, false)
}

// readChild fills in the attributes that a link derives from its parent. A link whose parent has
// been renamed is reported with the desired parent.
func (r *reader) readChild(row *datapath.Link, l rtnl.Link) {
	row.Child = l.Child
	want := r.want.links[row.Key()]
	if want == nil {
		return
	}

	row.HandoverAddrs = want.HandoverAddrs
	parent := r.parents[want.Child.Parent]
	if parent.Index == 0 || parent.Index == l.Peer {
		row.Child.Parent = want.Child.Parent
	}
	if want.MAC == (datapath.MAC{}) {
		row.MAC = datapath.MAC{}
	}
	if want.MTU == 0 && (parent.Index == 0 || parent.MTU == l.MTU) {
		row.MTU = 0
	}
}
