// Package datapathtest provides an in-memory kernel that enforces the real one's rules, and the
// conformance tests that both must pass.
package datapathtest

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/wake"
)

// Kernel is an in-memory kernel. It is safe for concurrent use.
type Kernel struct {
	mu        sync.Mutex
	state     *datapath.State
	workloads map[string]uint64         // inodes of external namespaces, by path
	foreign   map[datapath.LinkKey]bool // links that heddle does not own
	log       []datapath.Op
	fail      func(datapath.Op) error
	reads     int
	events    []datapath.Event
	lost      bool
	notified  wake.Signal
}

// NewKernel returns an empty kernel.
func NewKernel() *Kernel {
	return &Kernel{
		state: datapath.NewState(), workloads: map[string]uint64{},
		foreign: map[datapath.LinkKey]bool{}, notified: wake.New(),
	}
}

// Notify queues events. Without arguments, it simulates lost events.
func (k *Kernel) Notify(events ...datapath.Event) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.events = append(k.events, events...)
	k.lost = k.lost || len(events) == 0
	k.notified.Send()
}

// Notified signals after each call of Notify.
func (k *Kernel) Notified() <-chan struct{} { return k.notified }

// TakeNotifications returns and clears the queued events.
func (k *Kernel) TakeNotifications() (events []datapath.Event, lost bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	events, lost = k.events, k.lost
	k.events, k.lost = nil, false
	return events, lost
}

// String formats the state as sorted lines.
func (k *Kernel) String() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.String()
}

// Ops returns the operations that succeeded since the last call.
func (k *Kernel) Ops() []datapath.Op {
	k.mu.Lock()
	defer k.mu.Unlock()
	ops := k.log
	k.log = nil
	return ops
}

// Reads returns the number of calls of Read.
func (k *Kernel) Reads() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.reads
}

// FailWith makes Apply return what fn returns, when that is not nil.
func (k *Kernel) FailWith(fn func(datapath.Op) error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.fail = fn
}

// Edit changes the state without sending events.
func (k *Kernel) Edit(fn func(*datapath.State)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	fn(k.state)
}

// AddWorkload creates a namespace that heddle does not own.
func (k *Kernel) AddWorkload(ns datapath.NS) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.workloads[ns.Path] = ns.Inode
}

// DelWorkload deletes such a namespace and everything in it.
func (k *Kernel) DelWorkload(ns datapath.NS) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.workloads, ns.Path)
	for _, l := range k.state.Links {
		if l.NS.Path == ns.Path || l.Peer.NS.Path == ns.Path && l.Kind == datapath.Veth {
			k.state.Apply(datapath.DelLink{Link: l.Link})
		}
	}
}

// AddForeign creates a link that heddle does not own.
func (k *Kernel) AddForeign(l datapath.LinkKey) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.foreign[l] = true
}

// Read returns a copy of the state.
func (k *Kernel) Read(ctx context.Context, want *datapath.Config) (*datapath.State, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.reads++
	s := k.state.Clone()
	for _, l := range want.Links {
		if at := l.Child.Parent; k.foreign[at] {
			s.Parents[at] = datapath.Parent{Index: 1, MTU: 1500, Up: true}
		}
	}
	return s, ctx.Err()
}

// DeleteFlows does nothing, because the kernel tracks no flows.
func (k *Kernel) DeleteFlows(datapath.StaleFlows) error { return nil }

// CloseForeign does nothing.
func (k *Kernel) CloseForeign() {}

// Apply performs op, or fails if Linux would.
func (k *Kernel) Apply(ctx context.Context, op datapath.Op) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	if err := ctx.Err(); err != nil {
		return err
	}
	if k.fail != nil {
		if err := k.fail(op); err != nil {
			return err
		}
	}
	if err := k.check(op); err != nil {
		return err
	}

	k.state.Apply(op)
	k.log = append(k.log, op)
	return nil
}

// ApplyEntries calls Apply for each operation.
func (k *Kernel) ApplyEntries(ctx context.Context, ops []datapath.Op) (errs []error) {
	for _, op := range ops {
		errs = append(errs, k.Apply(ctx, op))
	}
	return errs
}

func (k *Kernel) check(op datapath.Op) error {
	switch op := op.(type) {
	case datapath.SetTable:
		return k.checkNamespace(op.At().NS)
	case datapath.AddLink:
		return k.checkAdd(op.Link)
	case datapath.SetLink:
		return k.checkPort(op.Link)
	case datapath.UpLink:
		allowlist, _ := k.state.Tables[datapath.KeyOf(datapath.Allowlist{NS: op.VXLAN.Underlay})].(datapath.Allowlist)
		if op.Kind == datapath.VXLAN && allowlist.Port != op.VXLAN.Port {
			return fmt.Errorf("%s: the VTEP allowlist is not loaded", op)
		}
		return k.checkExists(op)
	case datapath.SetAddress:
		return k.checkAddress(op)
	case datapath.SetNeighbor:
		return k.checkExists(op)
	case datapath.SetFDB:
		if err := k.checkExists(op); err != nil {
			return err
		}
		if l := k.state.Links[op.At()]; l.Master == "" {
			return fmt.Errorf("%s: not a bridge port", op)
		}
	}
	return nil
}

// checkNamespace returns an error if ns does not exist or was replaced.
func (k *Kernel) checkNamespace(ns datapath.NS) error {
	if ns.Path == "" {
		return nil
	}
	for _, n := range k.state.Namespaces {
		if n.NS() == ns {
			return nil
		}
	}

	inode, ok := k.workloads[ns.Path]
	switch {
	case !ok && ns.Inode == 0 && strings.HasPrefix(ns.Path, "/run/netns/"):
		return fmt.Errorf("heddle's namespace %s has not been created", ns.Path)
	case !ok:
		return datapath.Errorf(datapath.NoNamespace, "namespace %s does not exist", ns.Path)
	case ns.Inode != 0 && ns.Inode != inode:
		return datapath.Errorf(datapath.Replaced, "namespace %s was replaced", ns.Path)
	}
	return nil
}

// checkExists rejects an operation on a link or veth peer that does not exist.
func (k *Kernel) checkExists(op datapath.Op) error {
	if err := k.checkNamespace(op.At().NS); err != nil {
		return err
	}
	if _, ok := k.state.Links[op.At()]; ok || k.isPeer(op.At()) ||
		op.At().Name == datapath.UnreachableLink {
		return nil
	}
	return fmt.Errorf("%s: no such link", op)
}

func (k *Kernel) isPeer(key datapath.LinkKey) bool {
	for _, l := range k.state.Links {
		if l.Kind == datapath.Veth && l.Peer.Key() == key {
			return true
		}
	}
	return false
}

func (k *Kernel) checkAdd(l datapath.Link) error {
	if err := k.checkNamespace(l.NS); err != nil {
		return err
	}
	if err := k.checkNameFree(l.Key()); err != nil {
		return err
	}

	switch l.Kind {
	case datapath.Veth:
		if err := k.checkNamespace(l.Peer.NS); err != nil {
			return err
		}
		if err := k.checkNameFree(l.Peer.Key()); err != nil {
			return err
		}
	case datapath.VLAN, datapath.Macvlan, datapath.IPvlan:
		if err := k.checkParent(l); err != nil {
			return err
		}
	case datapath.VXLAN:
		for _, o := range k.state.Links {
			if o.Kind == datapath.VXLAN && o.VXLAN.VNI == l.VXLAN.VNI &&
				o.VXLAN.Port == l.VXLAN.Port {
				return datapath.Errorf(datapath.Taken, "VNI %d is taken", l.VXLAN.VNI)
			}
		}
	}
	return k.checkPort(l)
}

// checkParent rejects a link whose parent is missing, or would be shared in passthru mode.
func (k *Kernel) checkParent(l datapath.Link) error {
	at := l.Child.Parent
	if _, own := k.state.Links[at]; !own && !k.foreign[at] {
		return datapath.Errorf(datapath.NoParent, "no link %s/%s", at.NS, at.Name)
	}
	for _, o := range k.state.Links {
		if o.Child.Parent == at && o.Kind == l.Kind &&
			(o.Child.Mode == "passthru" || l.Child.Mode == "passthru") {
			return datapath.Errorf(datapath.Taken, "%s/%s cannot be shared in passthru mode", at.NS, at.Name)
		}
	}
	return nil
}

func (k *Kernel) checkNameFree(key datapath.LinkKey) error {
	if k.foreign[key] {
		return datapath.Errorf(datapath.Foreign, "link %s/%s is not heddle's", key.NS, key.Name)
	}
	if _, ok := k.state.Links[key]; ok || k.isPeer(key) {
		return fmt.Errorf("link %s/%s exists", key.NS, key.Name)
	}
	return nil
}

func (k *Kernel) checkPort(l datapath.Link) error {
	if b := k.state.Links[datapath.LinkKey{NS: l.NS, Name: l.Master}]; l.Master != "" &&
		b.Kind != datapath.Bridge {
		return fmt.Errorf("link %s/%s: no bridge %s", l.NS, l.Name, l.Master)
	}
	return nil
}

func (k *Kernel) checkAddress(op datapath.SetAddress) error {
	for a := range k.state.Addresses {
		if a.NS == op.NS && a.Link == op.Link && a.Prefix.Addr() == op.Prefix.Addr() &&
			a.Prefix != op.Prefix && a.Prefix.Addr().Is6() {
			return fmt.Errorf("%s: the address exists with another prefix length", op)
		}
	}
	return k.checkExists(op)
}
