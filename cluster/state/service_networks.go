package state

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// serviceRows holds a service's rows by network. Each row has its own addresses.
type serviceRows map[overlay.NetworkID]*overlay.Service

// rowsOf returns the rows that have the same origin as s.
func (t *tables) rowsOf(s *overlay.Service) serviceRows {
	out := serviceRows{}
	for _, o := range t.services.m {
		if cmp.Or(o.Origin, o.ID) == cmp.Or(s.Origin, s.ID) {
			out[o.Network] = o
		}
	}
	return out
}

// move adds the service to networks and removes it from others. next is its row in one network,
// with the rest of the update applied. Published ports belong to the hosts, so those of a dropped
// network move to a remaining row, which move returns.
func (c UpdateService) move(t *tables, next *overlay.Service) (ref, error) {
	u := c.Update
	old := t.rowsOf(next)
	all := maps.Clone(old)
	all[next.Network] = next
	var ports []overlay.Publish
	for _, id := range u.DropNetworks {
		if all[id] == nil {
			return ref{}, overlay.Errorf(overlay.NotFound,
				"service %q is not in network %s; see `heddle service ls`",
				next.Name, t.networkName(id))
		}
		ports = append(ports, all[id].Publish...)
		delete(all, id)
	}
	for _, id := range u.Networks {
		if all[id] != nil {
			return ref{}, overlay.Errorf(overlay.Exists, "service %q is already in network %s",
				next.Name, t.networkName(id))
		}
		spec := next.ServiceSpec
		spec.VIPs, spec.Publish = nil, nil
		row, err := CreateService{
			ID: serviceRowID(next, id), Network: id, Spec: spec,
		}.row(t, next.Updated)
		if err != nil {
			return ref{}, err
		}
		row.Origin = cmp.Or(next.Origin, next.ID)
		all[id] = row
	}
	if len(all) == 0 {
		return ref{}, overlay.Errorf(overlay.InUse,
			"cannot remove the last network of service %q; add one with --network-add, or remove the service with `heddle service rm`", next.Name)
	}
	target, err := all.inheritPorts(next, ports)
	if err != nil {
		return ref{}, err
	}
	all.replace(t, old)
	return ref{Service: target}, nil
}

// inheritPorts gives ports to the row being updated or, if that was dropped, to the newest row.
func (all serviceRows) inheritPorts(next *overlay.Service, ports []overlay.Publish) (overlay.ServiceID, error) {
	to := all[next.Network]
	if to == nil {
		to = slices.MaxFunc(slices.Collect(maps.Values(all)), func(a, b *overlay.Service) int {
			return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.ID, b.ID))
		})
	}
	row := *to
	row.Publish = slices.Clone(row.Publish)
	for _, p := range ports {
		if !slices.ContainsFunc(row.Publish, p.Clashes) {
			row.Publish, row.Updated = append(row.Publish, p), next.Updated
		}
	}
	all[row.Network] = &row
	return row.ID, row.Validate()
}

// replace replaces the old rows with validated ones. Dropped rows free their ports first.
func (next serviceRows) replace(t *tables, old serviceRows) {
	for _, id := range slices.Sorted(maps.Keys(old)) {
		if next[id] == nil {
			t.replaceService(old[id], nil)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(next)) {
		if old[id] == nil {
			t.endVIPCooldown(next[id], 0)
		}
		if old[id] != next[id] {
			t.replaceService(old[id], next[id])
		}
	}
}

// serviceRowID derives the ID of a service's row in a network that it is being added to.
func serviceRowID(s *overlay.Service, network overlay.NetworkID) overlay.ServiceID {
	sum := sha256.Sum256(fmt.Appendln(nil, s.ID, network, s.Updated))
	return overlay.NewID[overlay.ServiceID]([16]byte(sum[:16]))
}

// networkName returns a network's name, or its short ID if it does not exist.
func (t *tables) networkName(id overlay.NetworkID) string {
	if n := t.networks.m[id]; n != nil {
		return n.def.Name
	}
	return id.Short()
}
