package containerengine

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/problem"
)

// podmanNetworkDir is the default of network_config_dir in containers.conf.
const podmanNetworkDir = "/etc/containers/networks"

// FollowsPodman reports whether the engine is running, and is Podman.
func (f *Follower) FollowsPodman() bool { return f.followsPodman.Load() }

// networkDNSServers returns the DNS servers of an endpoint's network in Podman. It reads the network's
// file, because Podman's API keeps reporting the old servers after `podman network update`.
func networkDNSServers(e overlay.Endpoint) (servers []netip.Addr, found bool) {
	name := filepath.Base(e.Labels[plugin.LabelNetwork])
	b, err := os.ReadFile(filepath.Join(podmanNetworkDir, name+".json"))

	var n struct {
		Driver  string
		Servers []netip.Addr `json:"network_dns_servers"`
	}
	if err != nil || json.Unmarshal(b, &n) != nil {
		return nil, false
	}
	return n.Servers, n.Driver == Driver
}

// syncPodmanDNS passes on what netavark does not: a container's --dns, and `podman network update`.
func (f *Follower) syncPodmanDNS(ctx context.Context, report func(error)) {
	local, _ := f.workloads.Endpoints(ctx) // the earlier steps of the pass report any error
	local = slices.DeleteFunc(slices.Clone(local), func(e overlay.Endpoint) bool {
		return !plugin.IsNetavark(e.Labels) || e.State != overlay.EndpointReady
	})
	if len(local) == 0 || !f.FollowsPodman() {
		return
	}

	for _, e := range local {
		servers := e.DNSServers
		if current, found := networkDNSServers(e); found {
			servers.Network = current
		}

		var err error
		if servers.Container, err = f.containerDNSServers(ctx, f.containerOf(e, nil)); err != nil {
			f.log.Debug("failed to get a container's DNS servers", "container", e.Name, "err", err)
			continue
		}
		if err := f.workloads.SetDNSServers(ctx, e.ID, servers); err != nil {
			report(fmt.Errorf("failed to set the DNS servers of container %s: %w", e.Name, err))
		}
	}
}

// containerDNSServers returns a container's --dns, or nothing if another Podman has the container.
func (f *Follower) containerDNSServers(ctx context.Context, id string) (servers []netip.Addr, err error) {
	c, _ := f.inventory.find(id)
	if !c.isInspected {
		c, err = f.inventory.confirm(ctx, id)
	}
	if overlay.KindOf(err) == overlay.NotFound {
		return nil, nil
	}

	for _, server := range c.DNS {
		if ip, err := netip.ParseAddr(server); err == nil {
			servers = append(servers, ip.Unmap())
		}
	}
	return servers, err
}

// PodmanDNSWarnings returns a problem for each endpoint whose DNS servers heddle does not use.
func PodmanDNSWarnings(
	local []overlay.Endpoint, networks map[overlay.NetworkID]overlay.Network, followsPodman bool,
) (found []problem.Problem) {
	for _, e := range local {
		if e.State == overlay.EndpointLost {
			continue
		}
		if e.Labels[plugin.LabelOwnDNS] != "" && len(e.DNSServers.Container) == 0 && !followsPodman {
			found = append(found, problem.New(problem.IgnoredOption, problem.Subject{},
				"ignoring --dns of container %s in network %s, because only Podman's API reports it",
				e.Name, e.NetworkName).
				Fix("run `systemctl enable --now podman.socket`"))
		}

		n, servers := networks[e.NetworkID], e.DNSServers.Effective()
		if len(servers) > 0 && !n.Internal && n.Policy.Enforced() && !hasDNSRule(n.Policy, e) {
			found = append(found, problem.New(problem.IgnoredOption, problem.Subject{},
				`ignoring the DNS servers %v of container %s and using the host's resolvers, because network %s enforces a policy`,
				servers, e.Name, e.NetworkName).
				Fix(`add a rule from the container to the server's IP address with ports = ["53/udp", "53/tcp"], or remove the servers`))
		}
	}
	return found
}
