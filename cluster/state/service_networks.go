package state

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// homes are a service's rows: one in each network that it is in, with an address of its own there.
type homes map[overlay.NetworkID]*overlay.Service

// homesOf finds them by their origin.
func homesOf(t *tables, s *overlay.Service) homes {
	out := homes{}
	for _, o := range t.services.m {
		if cmp.Or(o.Origin, o.ID) == cmp.Or(s.Origin, s.ID) {
			out[o.Network] = o
		}
	}
	return out
}

// move has the service leave networks and come into others. next is its row in one of them, as the
// rest of the update makes it. Published ports are the hosts': those of a network that it leaves
// lead to it in another from then on. What is returned is the row that has them.
func (c UpdateService) move(t *tables, next *overlay.Service) (ref, error) {
	u := c.Update
	old := homesOf(t, next)
	all := maps.Clone(old)
	all[next.Network] = next
	var ports []overlay.Publish
	for _, id := range u.DropNetworks {
		if all[id] == nil {
			return ref{}, overlay.Errorf(overlay.NotFound,
				"service %q is not in network %s; `heddle service ls` says where it is",
				next.Name, called(t, id))
		}
		ports = append(ports, all[id].Publish...)
		delete(all, id)
	}
	for _, id := range u.Networks {
		if all[id] != nil {
			return ref{}, overlay.Errorf(overlay.Exists, "service %q is in network %s already",
				next.Name, called(t, id))
		}
		spec := next.ServiceSpec
		spec.VIPs, spec.Publish = nil, nil
		row, err := CreateService{
			ID: homeID(next, id), Network: id, Spec: spec,
		}.row(t, next.Updated)
		if err != nil {
			return ref{}, err
		}
		row.Origin = cmp.Or(next.Origin, next.ID)
		all[id] = row
	}
	if len(all) == 0 {
		return ref{}, overlay.Errorf(overlay.InUse,
			"service %q is in no other network; name one with --network-add, or remove the service with `heddle service rm`", next.Name)
	}
	heir, err := all.heir(next, ports)
	if err != nil {
		return ref{}, err
	}
	all.replace(t, old)
	return ref{Service: heir}, nil
}

// heir gives ports to the row that the update is about or, where that is gone, to the newest.
func (all homes) heir(next *overlay.Service, ports []overlay.Publish) (overlay.ServiceID, error) {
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

// replace puts checked rows in the place of older ones. Those that go free their ports first.
func (next homes) replace(t *tables, old homes) {
	for _, id := range slices.Sorted(maps.Keys(old)) {
		if next[id] == nil {
			t.replaceService(old[id], nil)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(next)) {
		if old[id] == nil {
			wake(t, next[id], 0)
		}
		if old[id] != next[id] {
			t.replaceService(old[id], next[id])
		}
	}
}

// homeID is the ID of a service's row in a network that it comes into.
func homeID(s *overlay.Service, network overlay.NetworkID) overlay.ServiceID {
	sum := sha256.Sum256(fmt.Appendln(nil, s.ID, network, s.Updated))
	return overlay.NewID[overlay.ServiceID]([16]byte(sum[:16]))
}

// called is a network's name or, where there is none, its ID.
func called(t *tables, id overlay.NetworkID) string {
	if n := t.networks.m[id]; n != nil {
		return n.def.Name
	}
	return id.Short()
}
