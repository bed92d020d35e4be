package containerengine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/naming"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// endpointInfo has the container, aliases and DNS servers of a Docker endpoint.
type endpointInfo struct {
	container string
	links     map[string][]string // from --link, for each of the container's Docker endpoint IDs
	aliases   []string
	dns       []string
	ignored   string // the value of plugin.LabelIgnored
	restored  string // the value of docker.LabelRestored; set only by withRestored
	inspected bool   // the container has been inspected for its aliases and DNS servers

	asksForTraffic bool     // see Container.asksForTraffic
	fromImage      []string // set only by noteImageDiscovery
}

// describe returns the name, aliases, labels and service for each container whose workload is out
// of date. local lists this node's endpoints, and infos is keyed by Docker endpoint ID. ignored
// lists the labels to omit. Each name that had to be shortened is reported as a one-line problem.
func describe(
	containers []Container, infos map[string]endpointInfo, local []overlay.Endpoint,
	ignored map[overlay.EndpointID][]string,
) (updates []overlay.Description, problems []string) {
	byContainer := map[string][]overlay.Endpoint{}
	for _, e := range local {
		if info, known := infos[e.Labels[docker.LabelEndpoint]]; known {
			byContainer[info.container] = append(byContainer[info.container], e)
		}
	}

	for _, c := range containers {
		d := overlay.Description{
			Name:      workloadName(c),
			Container: c.ID,
			Endpoints: map[overlay.EndpointID]overlay.Described{},
		}
		changed := false
		for _, e := range byContainer[c.ID] {
			dockerID := e.Labels[docker.LabelEndpoint]
			c, engineAliases := infos[dockerID].withoutInherited(c)
			aliases, warnings := containerAliases(c, engineAliases)
			problems = append(problems, warnings...)

			routes, labels := overlay.SplitRouteLabels(withoutLabels(c.Labels, ignored[e.ID]))
			desired := overlay.Described{
				Aliases: aliases,
				Labels:  workloadLabels(labels, dockerID),
				Service: labels[LabelService],
			}
			addFromImageLabel(desired.Labels, infos[dockerID].fromImage)
			addRestoredLabel(desired.Labels, infos[dockerID].restored)
			if keys := infos[dockerID].ignored; keys != "" && len(desired.Labels) < overlay.MaxLabels {
				desired.Labels[plugin.LabelIgnored] = keys
			}
			if err := addRouteLabels(desired, routes, c, e); err != nil {
				problems = append(problems, err.Error())
			}
			d.Endpoints[e.ID] = desired
			changed = changed || e.Name != d.Name || !matchesDescription(e, desired)
		}
		if changed {
			updates = append(updates, d)
		}
	}

	slices.Sort(problems)
	return updates, slices.Compact(problems)
}

func matchesDescription(e overlay.Endpoint, d overlay.Described) bool {
	return slices.Equal(e.Aliases, d.Aliases) && maps.Equal(e.Labels, d.Labels) && e.Service == d.Service
}

// workloadName returns the name of a container's workload.
func workloadName(c Container) string { return overlay.ShortName(c.Name) }

// containerAliases returns a container's additional DNS names in a network, omitting invalid ones.
// Names that are too long for DNS are shortened, with a warning for each.
func containerAliases(c Container, extra []string) (names, warnings []string) {
	if c.Running && !c.Unhealthy { // Swarm also publishes a task only in this state
		extra = append(slices.Clip(extra), c.Labels[swarmService])
	}

	for _, alias := range append([]string{c.Name, c.Labels[composelabel.Service]}, extra...) {
		name := overlay.ShortAlias(alias)
		if overlay.ValidateAlias(name) != nil {
			continue
		}
		if name != alias {
			warnings = append(warnings,
				fmt.Sprintf("container %s resolves as %s, not as %s, because a DNS label has at most 63 characters; use a shorter name",
					c.Name, name, alias))
		}

		if name != workloadName(c) && !slices.Contains(names, name) && len(names) < overlay.MaxAliases {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return naming.WithWildcards(names, extra), warnings
}

// maxLabelBytes limits the bytes of engine labels that are copied into a record, besides route labels.
const maxLabelBytes = 2 << 10

// workloadLabels returns the workload labels for a container's labels and its Docker endpoint ID.
func workloadLabels(containerLabels map[string]string, endpoint string) map[string]string {
	labels := fitLabels(containerLabels)
	labels[docker.LabelEndpoint] = endpoint
	return labels
}

// The ranks of labels. If not all fit, those of a lower rank take precedence.
const (
	rankProxy = iota // the label changes how traffic is routed
	rankOther
)

func labelRank(key string) int {
	if strings.HasPrefix(key, "heddle.") {
		return rankProxy
	}
	return rankOther
}

// fitLabels returns as many engine labels as fit, shortest first, leaving room for one label of
// heddle's own. Images and tools add long labels that are of no use to other nodes.
func fitLabels(all map[string]string) map[string]string {
	length := func(key string) int { return len(key) + len(all[key]) }
	keys := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(labelRank(a)-labelRank(b), length(a)-length(b), cmp.Compare(a, b))
	})

	labels := map[string]string{}
	size := 0
	for _, key := range keys {
		fits := size+length(key) <= maxLabelBytes && len(labels) < overlay.MaxLabels-1
		if fits && overlay.ValidateLabel(key, all[key]) == nil {
			labels[key] = all[key]
			size += length(key)
		}
	}
	return labels
}
