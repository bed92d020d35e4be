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

// originOf returns the ID that all rows of a service have in common.
func originOf(s *overlay.Service) overlay.ServiceID { return cmp.Or(s.Origin, s.ID) }

// rowsOf returns the rows that have the same origin as s.
func (t *tables) rowsOf(s *overlay.Service) serviceRows {
	rows := serviceRows{}
	for _, other := range t.services.rows {
		if originOf(other) == originOf(s) {
			rows[other.Network] = other
		}
	}
	return rows
}

// move adds the service to networks and removes it from others. next is its row in one network,
// with the rest of the update applied. Published ports belong to the hosts, so those of a dropped
// network move to a remaining row, which move returns.
func (c UpdateService) move(t *tables, next *overlay.Service) (ref, error) {
	old := t.rowsOf(next)
	rows := maps.Clone(old)
	rows[next.Network] = next

	var dropped []*overlay.Service
	for _, id := range c.Update.DropNetworks {
		if rows[id] == nil {
			return ref{}, overlay.Errorf(overlay.NotFound,
				"service %q is not in network %s; see `heddle service ls`", next.Name, t.networkName(id))
		}
		dropped = append(dropped, rows[id])
		delete(rows, id)
	}

	for _, id := range c.Update.Networks {
		if rows[id] != nil {
			return ref{}, overlay.Errorf(overlay.Exists,
				"service %q is already in network %s", next.Name, t.networkName(id))
		}
		row, err := t.copyService(next, id)
		if err != nil {
			return ref{}, err
		}
		rows[id] = row
	}
	if len(rows) == 0 {
		return ref{}, overlay.Errorf(overlay.InUse,
			"cannot remove the last network of service %q; add one with --network-add, or remove the service with `heddle service rm`",
			next.Name)
	}

	target, err := rows.inheritPorts(next, dropped, c.Update.IngressNodes != nil)
	if err != nil {
		return ref{}, err
	}
	rows.replace(t, old)
	return ref{Service: target}, nil
}

// copyService returns a row for s in another network, with new virtual IPs and no published ports.
func (t *tables) copyService(s *overlay.Service, network overlay.NetworkID) (*overlay.Service, error) {
	spec := s.ServiceSpec
	spec.VIPs = nil
	spec.Publish = nil

	create := CreateService{ID: serviceRowID(s, network), Network: network, Spec: spec}
	row, err := create.newRow(t, s.Updated)
	if err != nil {
		return nil, err
	}
	row.Origin = originOf(s)
	return row, nil
}

// inheritPorts gives the ports of the dropped rows to the row being updated or, if that was dropped, to
// the newest row. Ingress ports keep their nodes, because they may conflict with other services elsewhere.
func (rows serviceRows) inheritPorts(
	next *overlay.Service, dropped []*overlay.Service, setsNodes bool,
) (overlay.ServiceID, error) {
	target := rows[next.Network]
	if target == nil {
		target = rows.newest()
	}

	row := *target
	row.Publish = slices.Clone(row.Publish)
	for _, s := range dropped {
		if s.Ingress() && !slices.Equal(s.IngressNodes, row.IngressNodes) {
			if setsNodes || row.Ingress() {
				return "", overlay.Errorf(overlay.InUse,
					"cannot move the ingress ports of service %q to a network in which it has other ingress nodes; first give it the same --ingress-node in both networks",
					s.Name)
			}
			row.IngressNodes, row.Updated = s.IngressNodes, next.Updated
		}

		for _, p := range s.Publish {
			if !slices.ContainsFunc(row.Publish, p.Clashes) {
				row.Publish = append(row.Publish, p)
				row.Updated = next.Updated
			}
		}
	}

	rows[row.Network] = &row
	return row.ID, row.Validate()
}

// newest returns the row that was created last.
func (rows serviceRows) newest() *overlay.Service {
	return slices.MaxFunc(slices.Collect(maps.Values(rows)), func(a, b *overlay.Service) int {
		return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.ID, b.ID))
	})
}

// replace stores the validated rows in place of old. Dropped rows free their ports first.
func (rows serviceRows) replace(t *tables, old serviceRows) {
	for _, id := range sortedKeys(old) {
		if rows[id] == nil {
			t.replaceService(old[id], nil)
		}
	}

	for _, id := range sortedKeys(rows) {
		if old[id] == nil {
			t.endVIPCooldown(rows[id], 0)
		}
		if old[id] != rows[id] {
			t.replaceService(old[id], rows[id])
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
	if n := t.networks.rows[id]; n != nil {
		return n.def.Name
	}
	return id.Short()
}
