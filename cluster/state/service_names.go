package state

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// checkNames returns an error if a service would share an alias with another one's name or alias.
func (t *tables) checkNames(id overlay.ServiceID, network overlay.NetworkID, spec overlay.ServiceSpec) error {
	for _, name := range spec.DNSNames() {
		for _, other := range t.servicesByDNSName[serviceName{network: network, name: name}] {
			// The names of two services may differ only in case.
			isAlias := slices.Contains(spec.Aliases, name) || slices.Contains(t.services.rows[other].Aliases, name)
			if other != id && isAlias {
				return overlay.Errorf(overlay.Exists,
					"service %s already has the DNS name %s; choose another, or remove it from that service", t.qualifiedName(other), name)
			}
		}
	}
	return nil
}

// checkExternal returns an error if a workload of the network could get one of the addresses.
func checkExternal(n overlay.Network, spec overlay.ServiceSpec) error {
	for _, a := range spec.External {
		if _, inNetwork := n.SubnetOf(a); inNetwork {
			return overlay.Errorf(overlay.Invalid,
				"external address %s is in network %s; use an address outside it, or a service with backends", a, n.Name)
		}
	}
	return nil
}

func (t *tables) indexNames(s *overlay.Service) {
	for _, name := range s.DNSNames() {
		key := serviceName{network: s.Network, name: name}
		t.servicesByDNSName[key] = append(t.servicesByDNSName[key], s.ID)
		slices.Sort(t.servicesByDNSName[key]) // every manager must name the same one in an error
	}
}

func (t *tables) unindexNames(s *overlay.Service) {
	for _, name := range s.DNSNames() {
		key := serviceName{network: s.Network, name: name}
		t.servicesByDNSName[key] = slices.DeleteFunc(t.servicesByDNSName[key], func(id overlay.ServiceID) bool { return id == s.ID })
		if len(t.servicesByDNSName[key]) == 0 {
			delete(t.servicesByDNSName, key)
		}
	}
}
