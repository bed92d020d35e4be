//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

var dockerResolver = netip.MustParseAddr("127.0.0.11")

// directory knows where the model's workloads and services really are.
type directory struct {
	bed      *testbed
	inbox    *inbox
	ports    *portCycle
	stations map[string]*station // of the running workloads, and model.Outside
	addrs    map[member]netip.Addr
}

// member is a workload or a service in one network.
type member struct{ name, network string }

// forget closes the stations of the workloads that do not run in all of the states, and forgets
// the addresses that are not in all of them.
func (d *directory) forget(states ...*model.Cluster) {
	for _, c := range states {
		running := c.Running()
		for name, s := range d.stations {
			if name != model.Outside && !slices.Contains(running, name) {
				s.close()
				delete(d.stations, name)
			}
		}

		current := members(c)
		for m := range d.addrs {
			if !slices.Contains(current, m) {
				delete(d.addrs, m)
			}
		}
	}
}

func members(c *model.Cluster) []member {
	var all []member
	for _, name := range c.Running() {
		for _, network := range c.Workloads[name].Networks() {
			all = append(all, member{name, network})
		}
	}
	for name, s := range c.Services {
		for _, network := range s.Networks {
			all = append(all, member{name, network})
		}
	}
	return all
}

// discover finds the workloads and services that are new.
func (d *directory) discover(c *model.Cluster) {
	for _, m := range members(c) {
		if d.addrs[m].IsValid() {
			continue
		}
		d.bed.await(m.name+" has an address in "+m.network, func(ctx context.Context) (err error) {
			if _, isService := c.Services[m.name]; isService {
				d.addrs[m], err = d.virtualIP(ctx, c, m)
			} else {
				d.addrs[m], err = d.workloadAddr(ctx, c, m)
			}
			return err
		})
	}
}

func (d *directory) virtualIP(ctx context.Context, c *model.Cluster, m member) (netip.Addr, error) {
	out, err := d.bed.host(c.HealthyManagers()[0]).Output(ctx, "heddle", "service", "inspect", m.network+"/"+m.name, "--format", "{{index .VIPs 0}}")
	if err != nil {
		return netip.Addr{}, err
	}
	return netip.ParseAddr(strings.TrimSpace(out))
}

func (d *directory) workloadAddr(ctx context.Context, c *model.Cluster, m member) (netip.Addr, error) {
	if d.stations[m.name] == nil {
		path, err := d.netnsPath(ctx, c, m.name)
		if err != nil {
			return netip.Addr{}, err
		}
		s, err := openStation(m.name, path, d.inbox)
		if err != nil {
			return netip.Addr{}, err
		}
		d.stations[m.name] = s
	}

	// After a refused `docker network connect`, a container briefly starts with Docker's endpoint.
	if c.Workloads[m.name].Kind == model.Attached && !d.stations[m.name].hasLink("heddle0") {
		return netip.Addr{}, errors.New("heddle has not attached it yet")
	}
	return d.stations[m.name].addr(m.network)
}

func (d *directory) netnsPath(ctx context.Context, c *model.Cluster, name string) (string, error) {
	w := c.Workloads[name]
	if w.Kind == model.Device {
		return d.bed.host(outsideHost).Path("/run/netns/" + name), nil
	}
	if !w.Kind.InDocker() {
		return d.bed.host(w.Host).Path("/run/netns/" + name), nil
	}

	engine := d.bed.engines[w.Host]
	container, err := engine.Container(ctx, containerOf(c, name))
	if err == nil && container.State.Status != "running" {
		err = errors.New("the container is " + container.State.Status)
	}
	return engine.NetNS(container), err
}

func (d *directory) locate(c *model.Cluster, p model.Path) target {
	t := target{Path: p, from: d.stations[p.From], ports: d.ports.forPath(p), payload: publicPayload}
	if isSecret(c, p) {
		t.payload = secretPayload
	}

	outside := d.bed.host(outsideHost).Addr()
	switch p.Route {
	case model.Direct, model.VirtualIP:
		t.to = netip.AddrPortFrom(d.addrs[member{p.To, p.Network}], portNumbers[p.Port])
	case model.Outbound:
		t.to = netip.AddrPortFrom(outside, portNumbers[p.Port])
	case model.Published:
		t.from, t.source = d.stations[model.Outside], outside
		if p.From == model.Stranger {
			t.source = strangerAddr
		}
		t.to = netip.MustParseAddrPort(d.bed.addr(p.To) + ":" + p.HostPort)
	case model.Lookup:
		t.to = netip.AddrPortFrom(d.resolver(c, member{p.From, p.Network}), 53)
		if p.Network == c.Workloads[p.From].Bridge {
			t.question, t.answer = p.To+".", bridgeAddr(p.Network, p.From)
			break
		}
		name := p.To
		t.answer = d.addrs[member{p.To, p.Network}]
		if c.Workloads[p.To].Kind == model.Replica { // any of the replicas will do
			name, t.answer = "web", netip.Addr{}
		}
		t.question = fmt.Sprintf("%s.%s.heddle.internal.", name, p.Network)
	}
	return t
}

// isSecret reports whether a path's messages must be encrypted between nodes. Traffic with the
// outside can change its network, so it counts only if both are encrypted.
func isSecret(c *model.Cluster, p model.Path) bool {
	if p.Network != "" {
		return c.Networks[p.Network].Encrypted
	}
	return c.Networks[model.Blue].Encrypted && c.Networks[model.Green].Encrypted && c.Workloads[p.From].Kind != model.Replica
}

// resolver returns the DNS server that a workload uses: Docker's, or its subnet's gateway.
func (d *directory) resolver(c *model.Cluster, m member) netip.Addr {
	if kind := c.Workloads[m.name].Kind; kind == model.Container || kind == model.Replica {
		return dockerResolver
	}
	return netip.PrefixFrom(d.addrs[m], 24).Masked().Addr().Next()
}

func (b *testbed) status(ctx context.Context, host string) (cluster.Status, error) {
	var s cluster.Status
	err := cluster.Daemon(b.host(host)).Get(ctx, "/v1/status", &s)
	return s, err
}
