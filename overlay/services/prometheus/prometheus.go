// Package prometheus lists workloads and nodes in the format of Prometheus's HTTP service discovery.
// It does no I/O.
//
// A target is listed whatever its health, so that a failure shows as up == 0, not as a missing series.
package prometheus

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

const (
	metaPrefix = "__meta_heddle_"

	// Prometheus builds a target's URL from these labels.
	schemeLabel = "__scheme__"
	pathLabel   = "__metrics_path__"
)

// Group is a target with its labels.
type Group struct {
	Targets []netip.AddrPort  `json:"targets"`
	Labels  map[string]string `json:"labels"`
}

func newGroup(target netip.AddrPort) Group {
	return Group{Targets: []netip.AddrPort{target}, Labels: map[string]string{}}
}

func (g Group) setMeta(name, value string) {
	if value != "" {
		g.Labels[metaPrefix+name] = value
	}
}

// setMetaList encloses each value in commas, so that a regular expression can match it in any position.
func (g Group) setMetaList(name string, values []string) {
	if len(values) > 0 {
		g.setMeta(name, ","+strings.Join(values, ",")+",")
	}
}

// copyLabels adds a user's labels, except Traefik's, which may hold password hashes.
func (g Group) copyLabels(prefix string, labels map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(labels)) { // two keys may get the same name
		if !overlay.IsRouteLabel(key) {
			g.setMeta(prefix+labelName(key), labels[key])
		}
	}
}

// labelName replaces the characters for which Prometheus would reject the whole response.
func labelName(key string) string {
	return strings.Map(func(r rune) rune {
		if 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' {
			return r
		}
		return '_'
	}, key)
}
