package containerengine

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/services/traefik"
)

// LabelWarnings describes the labels of a container that have no effect on an endpoint which heddle itself
// has attached. local lists this node's endpoints.
func LabelWarnings(labels map[string]string, e overlay.Endpoint, local []overlay.Endpoint) (warnings []string) {
	warn := func(key, flags string) {
		warnings = append(warnings, fmt.Sprintf(
			"the label %s of container %s is ignored in network %s, because heddle connected it; run `heddle network disconnect %[3]s %[2]s`, and repeat this command with %[4]s",
			key, e.Name, e.NetworkName, flags))
	}

	for _, key := range controlLabels(labels) {
		option, isOption := plugin.OptionInLabel(key)
		hasLabel := func(other overlay.Endpoint) bool { return other.Name == e.Name && other.Labels[key] != "" }
		lacksDiscovery := slices.Contains(zone.DiscoveryLabels, key) && !slices.ContainsFunc(local, hasLabel)
		isPerEndpoint := strings.HasPrefix(key, "heddle.metrics.") || key == overlay.LabelSocketBalancing
		switch {
		case labels[key] == "":
		case isOption && !option.IsSet(e):
			warn(key, fmt.Sprintf("%s %.80s", option.Flag, labels[key]))
		case lacksDiscovery, isPerEndpoint && !hasLabel(e):
			warn(key, fmt.Sprintf("--label %s=%.80s", key, labels[key]))
		}
	}

	if hasRoutes, _ := strconv.ParseBool(labels[traefik.LabelEnable]); hasRoutes && e.Labels[traefik.LabelEnable] == "" {
		warn(traefik.LabelEnable, "--label for each Traefik label")
	}
	return warnings
}
