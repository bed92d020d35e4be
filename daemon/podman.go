//go:build linux

package daemon

import (
	"context"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
)

// SetDNSServers records a container's DNS servers according to its engine.
func (n dockerNode) SetDNSServers(ctx context.Context, id overlay.EndpointID, servers overlay.DNSServers) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetDNSServers(ctx, id, servers)
}

// podmanDNSWarnings describes the DNS servers of local containers that heddle does not use.
func (d *Daemon) podmanDNSWarnings(local []overlay.Endpoint) []string {
	if len(local) == 0 {
		return nil
	}
	followsPodman := slices.ContainsFunc(d.engines, (*containerengine.Follower).FollowsPodman)
	return containerengine.PodmanDNSWarnings(local, maps.Collect(dockerNode{d}.Networks()), followsPodman)
}
