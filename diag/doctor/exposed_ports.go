//go:build linux

package doctor

import (
	"cmp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// ExposedPorts checks ports, which need not be published yet, against the host's rules for Docker's bridges.
func ExposedPorts(k *kernel.Kernel, desired *datapath.Config, planned []overlay.Publish) ([]overlay.Finding, error) {
	tables := datapath.TablesOf[datapath.PublishedPorts](cmp.Or(desired, &datapath.Config{}))
	exposures, err := k.Exposures(plan.Egress(), publicPorts(tables, planned))
	return exposedPorts(exposures), err
}

// publicPorts returns the ports that heddle opens to every client. Unless planned is nil, it returns only those
// ports, and also the ones that are not published yet.
func publicPorts(tables []datapath.PublishedPorts, planned []overlay.Publish) (ports []ruleset.PublishedPort) {
	add := func(p overlay.Publish, isIPv6 bool, uplink uint16) {
		for i := uint16(0); int(i) < p.Size() && !p.Addr.IsLoopback(); i++ {
			ports = append(ports, ruleset.PublishedPort{Proto: p.Proto, IsIPv6: isIPv6, Port: p.Port + i, Uplink: uplink + i, Target: p.Target + i})
		}
	}
	unpublished := slices.Clone(planned)
	for _, host := range tables {
		for _, forward := range slices.Concat(host.Workloads.Ports, host.Services.Ports) {
			p := publishedAs(forward)
			if host.NS != (datapath.NS{}) || p.Addr.IsLoopback() || planned != nil && !slices.ContainsFunc(planned, p.Clashes) {
				continue
			}
			unpublished = slices.DeleteFunc(unpublished, p.Clashes)
			for _, network := range tables {
				uplink := forward.To[0].At
				if backends := network.BackendsFor(p.Proto, uplink); network.NS != host.NS && len(backends) > 0 && len(forward.Allow.From) == 0 {
					p.Target = backends[0].At.Port()
					add(p, uplink.Addr().Is6(), uplink.Port())
				}
			}
		}
	}
	for _, p := range unpublished {
		if add(p, p.Addr.Is6(), p.Port); !p.Addr.IsValid() {
			add(p, true, p.Port)
		}
	}
	slices.SortFunc(ports, func(a, b ruleset.PublishedPort) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto))
	})
	return ports
}

func exposedPorts(exposures []ruleset.Exposure) (out findings) {
	for _, e := range exposures {
		keep := "accept it in that chain, as well as any client that a rule admits only to bridges"
		if strings.Contains(e.Remedy.Command, "ufw ") {
			keep = "run `ufw route allow proto PROTOCOL to any port PORT`"
		}
		out.add("firewall", overlay.Warning, e.Remedy.Command,
			"this host admits any client to %s, which the chain `%s` would close on a Docker bridge; if a port should be public, first %s%s",
			strings.Join(e.Ports, ", "), e.Chain, keep, saveHint(e.Remedy))
	}
	return out
}
