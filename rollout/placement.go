package rollout

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout/compose"
)

// placement lists the hosts of a service.
type placement struct {
	all      []sshdial.Host // on which it should run
	targeted []sshdial.Host // those of them that this rollout updates
}

// place combines the hosts of the file and of the command line.
func place(p *compose.Project, o Options) (map[string]placement, error) {
	listed, defaults := p.ListedHosts(), o.Hosts
	if len(listed) == 0 && len(defaults) == 0 {
		selected, err := o.SelectedHost()
		if err != nil {
			return nil, err
		}
		defaults = []sshdial.Host{selected}
	}
	chosen, err := matchHosts(listed, o.Hosts, p.Hosts == nil)
	if err != nil {
		return nil, err
	}

	placements := map[string]placement{}
	for name, s := range p.Services {
		hosts, _ := s.Hosts()
		if hosts == nil {
			placements[name] = placement{defaults, defaults}
			continue
		}
		var placed placement
		for _, listed := range hosts {
			given, isChosen := chosen[listed]
			placed.all = append(placed.all, cmp.Or(given, listed))
			if isChosen || len(o.Hosts) == 0 {
				placed.targeted = append(placed.targeted, cmp.Or(given, listed))
			}
		}
		placements[name] = placed
	}
	return placements, checkPlacements(p, placements)
}

// matchHosts maps hosts of the file to those of the command line, which may add a user or a port.
func matchHosts(listed, given []sshdial.Host, allowsOthers bool) (map[sshdial.Host]sshdial.Host, error) {
	chosen := map[sshdial.Host]sshdial.Host{}
	for _, g := range given {
		matches := []sshdial.Host{g}
		if !slices.Contains(listed, g) {
			matches = slices.DeleteFunc(slices.Clone(listed), func(l sshdial.Host) bool {
				return l.Hostname() != g.Hostname() || g.Port != "" && l.Port != "" && g.Port != l.Port
			})
		}
		if len(matches) == 0 && !allowsOthers {
			return nil, fmt.Errorf("the Compose file does not list the host %s; add it to x-heddle, or choose from %s", g.Name(), hostNames(listed))
		}

		for _, match := range matches {
			chosen[match] = match.Override(g)
			if allowsOthers { // g is also a default host, which must have one spelling
				chosen[match] = g
			}
		}
	}
	return chosen, nil
}

func checkPlacements(p *compose.Project, placements map[string]placement) error {
	hasTarget := false
	for _, s := range p.Selected {
		hosts := placements[s.Name].all
		if len(hosts) == 0 {
			return fmt.Errorf("the Compose file names no host for %s; add `x-heddle: {hosts: [HOST, ...]}` to it or to the top level, or use --hosts", s.Name)
		}
		for _, parent := range s.Parents() {
			if i := slices.IndexFunc(hosts, func(h sshdial.Host) bool { return !slices.Contains(placements[parent.Name].all, h) }); i >= 0 {
				return fmt.Errorf("cannot run %s on %s without %s, whose namespace or volumes it shares; give both the same hosts", s.Name, hosts[i].Name(), parent.Name)
			}
		}
		hasTarget = hasTarget || len(placements[s.Name].targeted) > 0
	}

	if first := p.Selected[0].Name; !hasTarget {
		return fmt.Errorf("none of the services runs on these hosts; the Compose file places %s on %s", first, hostNames(placements[first].all))
	}
	return nil
}

func hostNames(hosts []sshdial.Host) string {
	var names []string
	for _, h := range hosts {
		names = append(names, h.Name())
	}
	return overlay.Several(names)
}
