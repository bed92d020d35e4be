package kernel

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// readParents reads what wanted links stand on, before they are read.
func (r *reader) readParents() error {
	for _, want := range r.want.links {
		at := want.Child.Parent
		if _, known := r.parents[at]; known || at.Name == "" {
			continue
		}
		var p rtnl.Link
		h, err := r.k.in(at.NS)
		if err == nil {
			p, err = h.LinkByName(at.Name)
		}
		if err != nil && !errors.Is(err, unix.ENODEV) && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("read link %s: %w", at.Name, err)
		}
		r.parents[at] = p
		if own := r.want.links[at]; own == nil || own.Kind == datapath.VLAN {
			r.s.Parents[at] = datapath.Parent{Index: p.Index, MTU: p.MTU, MAC: p.MAC, Up: p.Up}
		}
	}
	return nil
}

// readWorkloadLinks reads the links that stand in workloads' namespaces.
func (r *reader) readWorkloadLinks() error {
	r.findLeftoverLinks()
	for key, want := range r.want.links {
		// the host's are read with all that is marked there
		if want.InWorkload() && key.NS != (datapath.NS{}) {
			r.k.leftoverLinks[key] = true
		}
	}
	for key := range r.k.leftoverLinks {
		there, err := r.readWorkloadLink(key)
		// making it tells why, or makes the namespace first
		if datapath.FaultOf(err) != "" || errors.Is(err, unix.ENOENT) {
			there, err = false, nil
		}
		if err != nil {
			return fmt.Errorf("read link %s in %s: %w", key.Name, key.NS, err)
		}
		if !there {
			delete(r.k.leftoverLinks, key)
		}
	}
	for key, want := range r.want.locks {
		if want.Out && r.k.lockless { // there is nothing to be done about it
			r.s.SourceGuards[key] = *want
		}
	}
	return nil
}

// readWorkloadLink reads a link of heddle's in a workload's namespace, and says whether there is
// anything of it.
func (r *reader) readWorkloadLink(key datapath.LinkKey) (there bool, err error) {
	h, err := r.k.in(key.NS)
	if err != nil {
		return false, err
	}
	if err := r.readSourceGuards(key.NS, h); err != nil {
		return false, err
	}
	_, there = r.s.SourceGuards[key]
	l, err := h.LinkByName(key.Name)
	if errors.Is(err, unix.ENODEV) || err == nil && !l.Ours() {
		return there, nil
	}
	if err == nil {
		err = r.addLink(key.NS, h.Conn, l, nil)
	}
	if err == nil {
		err = r.readAddresses(key.NS, h.Conn, map[int32]rtnl.Link{l.Index: l}, false)
	}
	return true, err
}

// readChild fills in what a link has of its parent's. One whose parent has another name now stands
// where it did.
func (r *reader) readChild(row *datapath.Link, l rtnl.Link) {
	row.Child = l.Child
	want := r.want.links[row.Key()]
	if want == nil {
		return
	}
	row.Handed = want.Handed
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
