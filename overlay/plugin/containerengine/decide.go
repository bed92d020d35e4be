package containerengine

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// Steps bring an engine's networks in line with the cluster's.
type Steps struct {
	// networks of the cluster that have got a name and labels here
	Name   map[overlay.NetworkID]Network
	Create []overlay.Network // in the engine
	Gone   []Network         // in the engine, of networks that the cluster has not
	Old    []Network         // in the engine, by a name that their network has no more
	// Duplicates are to be replaced by the existing network of their name. Conflicts cannot be.
	Duplicates, Conflicts []Conflict
	Problems              []string                       // what stands in the way of others, one line each
	Has                   map[overlay.NetworkID][]string // the engine's IDs of the cluster's networks
}

// Decide compares the networks of the cluster, and of this node alone, with the engine's. A network
// that was made by this engine gives its name to heddle's; all others are made here by the names
// that heddle has. The engine has host and none of its own, and only with six networks that have
// IPv6 alone. What has an old name, or one that is another's, stays for as long as containers are
// in it, which would not start without.
func Decide(
	cluster map[overlay.NetworkID]overlay.Network, engine []Network, containers []Container,
	six bool,
) Steps {
	s := Steps{Name: map[overlay.NetworkID]Network{}, Has: map[overlay.NetworkID][]string{}}
	names := map[string]overlay.Network{}
	for _, n := range cluster {
		names[n.Name] = n
	}
	byName, views := map[string]Network{}, map[overlay.NetworkID][]Network{}
	for _, e := range engine {
		byName[e.Name] = e
		id, there := of(e, cluster)
		switch {
		case there:
			views[id], s.Has[id] = append(views[id], e), append(s.Has[id], e.ID)
		case e.Driver == Driver:
			s.Gone = append(s.Gone, e)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(cluster)) {
		n := cluster[id]
		if n.HasNoLinks() || !n.IPv4 && !six {
			continue
		}
		if isUnnamed(n) {
			s.name(n, views[id], names, containers)
			continue
		}
		if slices.ContainsFunc(views[id], func(e Network) bool { return e.Name == n.Name }) {
			for _, e := range views[id] {
				if e.Name != n.Name && !holds(containers, e) {
					s.Old = append(s.Old, e)
				}
			}
			continue
		}
		if byName[n.Name].Driver == Driver {
			// of another network of ours, which goes, or of which something is said already
			continue
		}
		if e, taken := byName[n.Name]; taken {
			s.Problems = append(s.Problems,
				fmt.Sprintf("network %s can't be used by containers of this host: the container engine has another network of that name (driver %s); rename ours with `heddle network update %s --name NAME`, or remove that one with `docker network rm %s`",
					n.Name, e.Driver, n.Name, e.ID[:min(len(e.ID), shortID)]))
			continue
		}
		s.Create = append(s.Create, n)
	}
	return s
}

// of is the cluster's network that one of the engine's stands for.
func of(e Network, cluster map[overlay.NetworkID]overlay.Network) (overlay.NetworkID, bool) {
	if e.Driver != Driver {
		return "", false
	}
	if id := overlay.NetworkID(e.Options[docker.OptionID]); id != "" {
		_, there := cluster[id]
		return id, there
	}
	for id, n := range cluster {
		if n.Labels[docker.LabelNetwork] == e.ID {
			return id, true
		}
	}
	return "", false
}

// isUnnamed reports whether a network that was created through Docker still has its provisional name.
func isUnnamed(n overlay.Network) bool {
	from := n.Labels[docker.LabelNetwork]
	return from != "" && n.Name == Provisional(from)
}

// name gives a network the name that it has in the engine that created it, unless the name is
// taken: two hosts created it at once, or it was removed and created again while others used it.
func (s *Steps) name(
	n overlay.Network, views []Network, names map[string]overlay.Network, containers []Container,
) {
	for _, e := range views {
		if other, taken := names[e.Name]; taken {
			c := Conflict{Engine: e, New: n, Existing: other, Differences: differences(n, e, other)}
			running := slices.DeleteFunc(slices.Clone(containers), func(c Container) bool { return !c.Running })
			if len(c.Differences) == 0 && !holds(running, e) {
				s.Duplicates = append(s.Duplicates, c)
			} else {
				s.Conflicts = append(s.Conflicts, c)
			}
			continue
		}
		if err := overlay.ValidateName("network", e.Name); err != nil {
			s.Problems = append(s.Problems,
				fmt.Sprintf("network %s can't have its name in the cluster: %s; give it another with `heddle network update %s --name NAME`", n.Name, err,
					n.Name))
			continue
		}
		s.Name[n.ID] = e
	}
}

// holds says whether any container, running or not, is in one of the engine's networks.
func holds(containers []Container, n Network) bool {
	return slices.ContainsFunc(containers, func(c Container) bool {
		return slices.ContainsFunc(c.Places, func(p Place) bool {
			return p.NetworkID == n.ID || p.NetworkID == "" &&
				(p.Network == n.Name || p.Network != "" && strings.HasPrefix(n.ID, p.Network))
		})
	})
}
