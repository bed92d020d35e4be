package containerengine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/services/traefik"
)

// composeService is the label by which docker compose says which service a container is of.
const composeService = "com.docker.compose.service"

// place is what is known of one of Docker's endpoints. It stays as it is for as long as there
// is the endpoint.
type place struct {
	container string
	aliases   []string
	looked    bool // the container has been asked for its aliases
}

// describe says of each container that is in heddle networks what its workload is to be called, and
// what with it, where that is not so yet. own are this node's endpoints, places those of Docker by
// their IDs. What can't be found by a name that it has is a problem, one line each.
func describe(
	containers []Container, places map[string]place, own []overlay.Endpoint,
) (all []overlay.Description, problems []string) {
	in := map[string][]overlay.Endpoint{}
	for _, e := range own {
		if p, known := places[e.Labels[docker.LabelEndpoint]]; known {
			in[p.container] = append(in[p.container], e)
		}
	}
	for _, c := range containers {
		d, news := overlay.Description{
			Name: workload(c), Container: c.ID,
			Endpoints: map[overlay.EndpointID]overlay.Described{},
		}, false
		for _, e := range in[c.ID] {
			id := e.Labels[docker.LabelEndpoint]
			names, short := aliases(c, places[id].aliases)
			problems = append(problems, short...)
			is := overlay.Described{
				Aliases: names, Labels: labels(c.Labels, id), Service: c.Labels[LabelService],
			}
			d.Endpoints[e.ID] = is
			news = news || e.Name != d.Name || !slices.Equal(e.Aliases, is.Aliases) ||
				!maps.Equal(e.Labels, is.Labels) || e.Service != is.Service
		}
		if news {
			all = append(all, d)
		}
	}
	slices.Sort(problems)
	return all, slices.Compact(problems)
}

// workload is what a container's workload is called.
func workload(c Container) string { return overlay.ShortName(c.Name) }

// aliases are a container's further names in a network, as far as they are names. Of those that DNS
// can't have it has the short form, which is told.
func aliases(c Container, more []string) (out, short []string) {
	if c.Running && !c.Unhealthy { // from when Swarm itself tells of a task
		more = append(slices.Clip(more), c.Labels[swarmService])
	}
	for _, a := range append([]string{c.Name, c.Labels[composeService]}, more...) {
		name := overlay.ShortAlias(a)
		if overlay.ValidateAlias(name) != nil {
			continue
		}
		if name != a {
			short = append(short,
				fmt.Sprintf("workloads find container %s as %s, not as %s: between two dots a name has at most 63 characters; give it a shorter one",
					c.Name, name, a))
		}
		if name != workload(c) && !slices.Contains(out, name) && len(out) < overlay.MaxAliases {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out, short
}

// maxLabels bounds in bytes what goes from the engine's labels into a record.
const maxLabels = 2 << 10

// labels are those of a container for its workload, which is known to Docker as an endpoint.
func labels(of map[string]string, endpoint string) map[string]string {
	out := fitting(of)
	for k := range of { // the one that is missing may ask for a password
		if _, fits := out[k]; !fits && labelRank(k) == 0 && out[traefik.LabelEnable] != "" {
			out[traefik.LabelEnable] = traefik.Incomplete
		}
	}
	out[docker.LabelEndpoint] = endpoint
	return out
}

// labelRank is 0 for labels that a proxy depends on, which go before all others.
func labelRank(key string) int {
	if strings.HasPrefix(strings.ToLower(key), "traefik.") || key == overlay.LabelSocketBalancing {
		return 0
	}
	return 1
}

// fitting are labels of the engine's: the short ones first, as far as they fit beside one of
// heddle's. Images and tools have long ones that say nothing to others.
func fitting(of map[string]string) map[string]string {
	out, size := map[string]string{}, 0
	length := func(k string) int { return len(k) + len(of[k]) }
	short := slices.SortedFunc(maps.Keys(of), func(a, b string) int {
		return cmp.Or(labelRank(a)-labelRank(b), length(a)-length(b), cmp.Compare(a, b))
	})
	for _, k := range short {
		if size += length(k); size <= maxLabels && len(out) < overlay.MaxLabels-1 &&
			overlay.ValidateLabel(k, of[k]) == nil {
			out[k] = of[k]
		}
	}
	return out
}
