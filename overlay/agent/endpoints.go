package agent

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/leases"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

// endpoints is the set of local endpoints.
type endpoints map[overlay.EndpointID]*endpoint

// contains reports whether e has been neither removed nor replaced.
func (all endpoints) contains(e *endpoint) bool { return all[e.ID] == e }

// targetOf returns the location of an attached workload, or nil if it is not attached.
func (all endpoints) targetOf(workload string) *target {
	for _, e := range all {
		if e.Workload == workload && !e.isLost() && e.drain == nil {
			return &target{Location: e.location(), sessionPID: e.PID, sessionStart: e.PIDStartTime}
		}
	}
	return nil
}

// in returns the endpoints in a network.
func (all endpoints) in(id overlay.NetworkID) (out []*endpoint) {
	for _, e := range all {
		if e.Network == id {
			out = append(out, e)
		}
	}
	return out
}

// sorted returns the endpoints in the order of their IDs.
func (all endpoints) sorted() []*endpoint {
	out := slices.AppendSeq(make([]*endpoint, 0, len(all)), maps.Values(all))
	slices.SortFunc(out, func(x, y *endpoint) int { return cmp.Compare(x.ID, y.ID) })
	return out
}

// pendingChange returns the channel of a pending operation on the workload's endpoint in a network,
// or nil.
func (all endpoints) pendingChange(id overlay.NetworkID, workload string) chan struct{} {
	for _, e := range all {
		if e.Network == id && e.Workload == workload && e.changing != nil {
			return e.changing
		}
	}
	return nil
}

// chooseIfName returns the requested interface name, or else the first free ethN. On the host, and
// in containers that an engine also attaches, the default is heddleN.
func (all endpoints) chooseIfName(r overlay.AttachRequest, t target) (string, error) {
	taken := map[string]bool{}
	for _, name := range t.links {
		taken[name] = true
	}
	for _, e := range all {
		if e.Namespace == t.NS && !e.isLost() {
			taken[e.IfName] = true
		}
	}

	if r.IfName != "" {
		if taken[r.IfName] {
			return "", overlay.Errorf(overlay.Exists,
				"%s already has an interface %s; choose another name with --ifname",
				t.Location, r.IfName)
		}
		return r.IfName, nil
	}

	base := "eth"
	if t.Host || r.BesideEngine {
		base = "heddle"
	}
	for i := 0; ; i++ {
		if name := fmt.Sprintf("%s%d", base, i); !taken[name] {
			return name, nil
		}
	}
}

// lost returns the network's lost endpoints that can be dropped, oldest first. It omits those that
// are busy or waiting for their container to restart.
func (all endpoints) lost(id overlay.NetworkID) (out []*endpoint) {
	for _, e := range all {
		if e.Network == id && e.isLost() && e.changing == nil && e.Container.ID == "" {
			out = append(out, e)
		}
	}

	slices.SortFunc(out, func(x, y *endpoint) int {
		return cmp.Or(cmp.Compare(x.LostAt, y.LostAt), cmp.Compare(x.ID, y.ID))
	})
	return out
}

// usedAddrs returns the addresses of the local endpoints in a network, with their workloads.
func (all endpoints) usedAddrs(id overlay.NetworkID) leases.Used {
	used := leases.Used{}
	for _, e := range all {
		if e.Network == id {
			for _, ip := range e.IPs {
				used[ip] = e.Workload
			}
		}
	}
	return used
}

// records returns the current records of the local endpoints in a network.
func (all endpoints) records(id overlay.NetworkID) (out []records.Endpoint) {
	for _, e := range all {
		if e.Network == id {
			out = append(out, records.Endpoint{
				Record:   e.record(),
				Lost:     e.isLost(),
				Changing: e.changing != nil,
			})
		}
	}
	return out
}

// isOnlyEndpoint reports whether e is the only live local endpoint in its network.
func (all endpoints) isOnlyEndpoint(e *endpoint) bool {
	for _, other := range all {
		if other != e && other.Network == e.Network && !other.isLost() {
			return false
		}
	}
	return true
}
