//go:build linux

package daemon

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// ipv4OnlyNote returns a note if ports are published on all addresses, but the network cannot serve them on
// this host's global IPv6 address. Docker's proxy would, so the host's name may well have an AAAA record.
func (d *Daemon) ipv4OnlyNote(network overlay.NetworkSpec, ports []overlay.Publish) []string {
	if network.IPv6 || network.Internal || !slices.ContainsFunc(ports, isOnAllAddresses) {
		return nil
	}
	addr, found := d.globalIPv6()
	if !found {
		return nil
	}
	remedy := fmt.Sprintf("run `heddle network update %s --subnet IPV6_PREFIX` and attach the workloads again", network.Name)
	if strings.HasPrefix(network.Labels[overlay.LabelOwner], "compose.") { // a stack's network cannot change in place
		remedy = fmt.Sprintf("add `edge: {enable_ipv6: true}` to the Compose file's networks, merge `networks: {%s: {}, edge: {}}` into the service with the ports, and run `heddle rollout`; the ports and outbound connections move to the new network, which needs its own tags and policy",
			network.Labels[composelabel.Network])
	}
	return []string{fmt.Sprintf("network %s has no IPv6 subnet, so its published ports do not answer on this host's address %s; publish no AAAA record for it, or %s",
		network.Name, addr, remedy)}
}

func isOnAllAddresses(p overlay.Publish) bool { return !p.Addr.IsValid() }

// globalIPv6 returns the lowest of the host's IPv6 addresses that the Internet can route.
func (d *Daemon) globalIPv6() (lowest netip.Addr, found bool) {
	links, _ := d.core.kernel.Links() // on error, there is nothing to report
	for _, prefixes := range links {
		for _, p := range prefixes {
			a := p.Addr()
			if a.Is6() && a.IsGlobalUnicast() && !a.IsPrivate() && (!found || a.Less(lowest)) {
				lowest, found = a, true
			}
		}
	}
	return lowest, found
}

// noteServicePorts adds the ipv4OnlyNote of a cluster network to the response. It asks the managers,
// because this node may not have heard of a new network yet.
func (r router) noteServicePorts(ctx context.Context, network string, ports []overlay.Publish) {
	if !slices.ContainsFunc(ports, isOnAllAddresses) {
		return
	}
	if _, found := r.d.globalIPv6(); !found {
		return
	}

	if row, err := r.Client.Network(ctx, network); err == nil {
		spec := overlay.NetworkSpec{Name: row.Name, IPv6: row.EnableIPv6, Internal: row.Internal, Labels: row.Labels}
		httpjson.Note(ctx, r.d.ipv4OnlyNote(spec, ports))
	}
}

// notePublishingSteps is noteServicePorts for a transaction.
func (r router) notePublishingSteps(ctx context.Context, all []overlay.Step) {
	ports := map[string][]overlay.Publish{}
	for _, s := range all {
		switch {
		case s.CreateService != nil:
			ports[s.CreateService.Network] = append(ports[s.CreateService.Network], s.CreateService.Publish...)
		case s.UpdateService != nil && len(s.UpdateService.Publish) > 0:
			if row, err := r.Client.Service(ctx, s.Ref); err == nil {
				ports[row.Network] = append(ports[row.Network], s.UpdateService.Publish...)
			}
		}
	}
	for network, published := range ports {
		r.noteServicePorts(ctx, network, published)
	}
}

// ipv4OnlyNotes returns the ipv4OnlyNote of each network. It includes the ports of container engines, which
// cannot show a plugin's notes.
func (d *Daemon) ipv4OnlyNotes(ctx context.Context) (notes []string) {
	ports := map[overlay.NetworkID][]overlay.Publish{}
	endpoints, _ := d.endpoints(ctx) // fails only if the daemon is stopping
	for _, e := range endpoints {
		ports[e.NetworkID] = append(ports[e.NetworkID], e.Publish...)
	}
	if m := d.membership.current(); m != nil {
		for _, s := range m.state().Services.All() {
			ports[s.Network] = append(ports[s.Network], s.PortsOn(m.state().NodeName(m.nodeID()))...)
		}
	}

	for id, network := range (dockerNode{d}).Networks() {
		notes = append(notes, d.ipv4OnlyNote(network.NetworkSpec, ports[id])...)
	}
	slices.Sort(notes)
	return notes
}
