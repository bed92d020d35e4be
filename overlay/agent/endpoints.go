package agent

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/leases"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

// endpoints are this node's own.
type endpoints map[overlay.EndpointID]*endpoint

// target returns where a workload is attached, or nil.
func (all endpoints) target(workload string) *target {
	for _, e := range all {
		if e.Workload == workload && e.state != overlay.EndpointLost && e.leaving == nil {
			return &target{Place: e.place(), session: e.PID, start: e.Started}
		}
	}
	return nil
}

// changing is the end of what is being done with a workload in a network, or nil.
func (all endpoints) changing(id overlay.NetworkID, workload string) chan struct{} {
	for _, e := range all {
		if e.Network == id && e.Workload == workload && e.changing != nil {
			return e.changing
		}
	}
	return nil
}

// chooseIfName is the name asked for, or the first ethN, on the host and beside an engine heddleN,
// that is free in the namespace.
func (all endpoints) chooseIfName(r overlay.AttachRequest, t target) (string, error) {
	taken := map[string]bool{}
	for _, name := range t.links {
		taken[name] = true
	}
	for _, e := range all {
		if e.Namespace == t.NS && e.state != overlay.EndpointLost {
			taken[e.IfName] = true
		}
	}
	if r.IfName != "" {
		if taken[r.IfName] {
			return "", overlay.Errorf(overlay.Exists,
				"%s has an interface %s already, which this attach did not make; choose another with --ifname", t.Place, r.IfName)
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

// lost are the lost endpoints of a network with which nothing is under way, the one that
// was lost first first. One that waits for its container to start is not given up.
func (all endpoints) lost(id overlay.NetworkID) (out []*endpoint) {
	for _, e := range all {
		if e.Network == id && e.state == overlay.EndpointLost && e.changing == nil &&
			e.Container.ID == "" {
			out = append(out, e)
		}
	}
	slices.SortFunc(out, func(x, y *endpoint) int {
		return cmp.Or(cmp.Compare(x.Lost, y.Lost), cmp.Compare(x.ID, y.ID))
	})
	return out
}

// used are the addresses of this node's own endpoints in a network, and whose they are.
func (all endpoints) used(id overlay.NetworkID) leases.Used {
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

// stated are this node's endpoints in a network, as they are to be stated.
func (all endpoints) stated(id overlay.NetworkID) (out []records.Endpoint) {
	for _, e := range all {
		if e.Network == id {
			out = append(out, records.Endpoint{
				Record: e.record(),
				Lost:   e.state == overlay.EndpointLost, Changing: e.changing != nil,
			})
		}
	}
	return out
}

// isAlone says whether no other endpoint of this node is in an endpoint's network.
func (all endpoints) isAlone(e *endpoint) bool {
	for _, o := range all {
		if o != e && o.Network == e.Network && o.state != overlay.EndpointLost {
			return false
		}
	}
	return true
}
