package containerengine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Steps are the changes that reconcile an engine's networks with the cluster's.
type Steps struct {
	// Name holds the heddle networks that take their name and labels from an engine network.
	Name    map[overlay.NetworkID]Network
	Create  []overlay.Network // networks to create in the engine
	Deleted []Network         // engine networks whose heddle network no longer exists
	Renamed []Network         // engine networks that have a heddle network's former name
	// Duplicates are to be replaced by the existing network of their name. Conflicts cannot be.
	Duplicates, Conflicts []Conflict

	Problems  []string                       // why other networks cannot be synced, one line each
	EngineIDs map[overlay.NetworkID][]string // the engine's IDs of the cluster's networks
}

// Decide compares heddle's networks, including node-local ones, with the engine's. A network that
// was created through this engine gives its name to the heddle network. All others are created in
// the engine under their heddle names, except host and none networks, which the engine already has.
// IPv6-only networks are included only if ipv6Only is set.
//
// An engine network with an outdated or conflicting name is kept while containers use it, because
// they could not start without it.
func Decide(
	cluster map[overlay.NetworkID]overlay.Network, engine []Network, containers []Container,
	ipv6Only bool,
) Steps {
	s := Steps{Name: map[overlay.NetworkID]Network{}, EngineIDs: map[overlay.NetworkID][]string{}}
	clusterByName := map[string]overlay.Network{}
	for _, n := range cluster {
		clusterByName[n.Name] = n
	}

	engineByName := map[string]Network{}
	mirrors := map[overlay.NetworkID][]Network{}
	for _, e := range engine {
		engineByName[e.Name] = e
		if id, exists := heddleNetwork(e, cluster); exists {
			mirrors[id] = append(mirrors[id], e)
			s.EngineIDs[id] = append(s.EngineIDs[id], e.ID)
		} else if e.Driver == Driver {
			s.Deleted = append(s.Deleted, e)
		}
	}

	for _, id := range slices.Sorted(maps.Keys(cluster)) {
		n := cluster[id]
		if isSupported := n.IPv4 || ipv6Only; n.HasNoLinks() || !isSupported {
			continue
		}

		hasCurrentName := func(e Network) bool { return e.Name == n.Name }
		switch {
		case docker.IsUnnamed(n):
			s.planName(n, mirrors[id], clusterByName, containers)
		case slices.ContainsFunc(mirrors[id], hasCurrentName):
			s.planRemoveRenamed(n, mirrors[id], containers)
		default:
			s.planCreate(n, engineByName)
		}
	}
	return s
}

// planRemoveRenamed removes the engine networks that have a former name of n, once they are unused.
func (s *Steps) planRemoveRenamed(n overlay.Network, mirrors []Network, containers []Container) {
	for _, e := range mirrors {
		if e.Name != n.Name && !isUsedBy(containers, e) {
			s.Renamed = append(s.Renamed, e)
		}
	}
}

// planCreate creates a network in the engine, unless its name is taken there.
func (s *Steps) planCreate(n overlay.Network, engineByName map[string]Network) {
	other, taken := engineByName[n.Name]
	if !taken {
		s.Create = append(s.Create, n)
		return
	}

	if other.Driver == Driver {
		return // another heddle network, which is being removed or has already been reported
	}
	s.Problems = append(s.Problems, fmt.Sprintf(
		"network %s is unavailable to containers on this host: the container engine has another network with that name (driver %s); rename the heddle network with `heddle network update %s --name NAME`, or remove the other with `docker network rm %s`",
		n.Name, other.Driver, n.Name, other.ID[:min(len(other.ID), shortID)]))
}

// heddleNetwork returns the heddle network that an engine network maps to, and reports whether it
// exists.
func heddleNetwork(e Network, cluster map[overlay.NetworkID]overlay.Network) (overlay.NetworkID, bool) {
	if e.Driver != Driver {
		return "", false
	}
	if id := cmp.Or(overlay.NetworkID(e.Options[docker.OptionID]), e.mapsTo); id != "" {
		_, exists := cluster[id]
		return id, exists
	}

	for id, n := range cluster {
		if n.Labels[docker.LabelNetwork] == e.ID {
			return id, true
		}
	}
	return "", false
}

// planName gives a network the name that it has in the engine that created it, unless the name is
// taken: two hosts created it at once, or it was removed and created again while others used it.
func (s *Steps) planName(
	n overlay.Network, mirrors []Network, clusterByName map[string]overlay.Network, containers []Container,
) {
	for _, e := range mirrors {
		if existing, taken := clusterByName[e.Name]; taken {
			c := Conflict{Engine: e, New: n, Existing: existing, Differences: differences(n, e, existing)}
			running := slices.DeleteFunc(slices.Clone(containers), func(c Container) bool { return !c.Running })
			if len(c.Differences) == 0 && !isUsedBy(running, e) {
				s.Duplicates = append(s.Duplicates, c)
			} else {
				s.Conflicts = append(s.Conflicts, c)
			}
			continue
		}

		if err := overlay.ValidateName("network", e.Name); err != nil {
			s.Problems = append(s.Problems,
				fmt.Sprintf("cannot apply the Docker name of network %s to the cluster: %s; choose another with `heddle network update %s --name NAME`",
					n.Name, err, n.Name))
			continue
		}
		s.Name[n.ID] = e
	}
}

// isUsedBy reports whether any of the containers, running or not, is connected to an engine
// network.
func isUsedBy(containers []Container, n Network) bool {
	return slices.ContainsFunc(containers, func(c Container) bool {
		return slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool { return a.refersTo(n) })
	})
}

// refersTo reports whether the attachment is to network n.
func (a NetworkAttachment) refersTo(n Network) bool {
	if a.NetworkID == n.ID {
		return true
	}

	// A container that was never started has only the name or ID prefix that the user gave.
	isIDPrefix := a.Network != "" && strings.HasPrefix(n.ID, a.Network)
	return a.NetworkID == "" && (a.Network == n.Name || isIDPrefix)
}
