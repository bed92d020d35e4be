package main

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// singleNetworkFlags describe one interface, so they are ambiguous with several networks.
var singleNetworkFlags = []string{
	"mac", "ifname", "gw-priority", "allow-address", "allow-source", "tap",
}

// requests returns one attach request for each --network.
func (f *attachFlags) requests(
	c *cli, cmd *cobra.Command, name string,
) ([]overlay.AttachRequest, error) {
	refs := unique(f.networks)
	base, err := f.request(cmd, name)
	if err != nil {
		return nil, err
	}

	if len(refs) == 1 {
		if len(unique(f.ips)) > 1 {
			c.warnRepeated("ip")
		}
		if len(unique(f.ips6)) > 1 {
			c.warnRepeated("ip6")
		}
		return []overlay.AttachRequest{base}, nil
	}

	for _, flag := range singleNetworkFlags {
		if cmd.Flags().Changed(flag) {
			return nil, usagef(cmd, "cannot use --%s with more than one --network; attach one network first, then add the others with `heddle network connect`", flag)
		}
	}

	// A lookup needs a manager, which a plain attach does not.
	ips := unique(slices.Concat(f.ips, f.ips6))
	needsLookup := len(ips) > 0 || len(base.Publish) > 0 || base.Service != ""
	rows := make([]overlay.NetworkRow, len(refs))
	if needsLookup {
		for i, ref := range refs {
			if rows[i], err = send(c, cmd, (*local.Client).Network, ref); err != nil {
				return nil, err
			}
		}
	}

	all, err := splitByNetwork(base, refs, rows, ips)
	return all, usage(cmd, err)
}

// splitByNetwork returns a copy of base for each network. An address goes to the network whose
// subnet contains it, the published ports to the network that gets the default route, and the
// service to the networks that can have services.
func splitByNetwork(
	base overlay.AttachRequest, refs []string, rows []overlay.NetworkRow, ips []netip.Addr,
) ([]overlay.AttachRequest, error) {
	hasServices := func(n overlay.NetworkRow) bool { return n.Driver == overlay.DriverOverlay }
	gateway := slices.MinFunc(rows, func(x, y overlay.NetworkRow) int {
		return cmp.Or(cmp.Compare(gatewayRank(x), gatewayRank(y)), cmp.Compare(x.Name, y.Name))
	})

	requests := make([]overlay.AttachRequest, len(refs))
	for i, n := range rows {
		r := base
		r.Network = refs[i]
		r.IP, r.IP6 = netip.Addr{}, netip.Addr{}
		if n.ID != gateway.ID {
			r.Publish = nil
		}
		if r.Service != "" && !hasServices(n) && slices.ContainsFunc(rows, hasServices) {
			r.Service = ""
			r.Health = overlay.Health{}
		}
		requests[i] = r
	}

	for _, ip := range ips {
		i := slices.IndexFunc(rows, func(n overlay.NetworkRow) bool { return hasSubnetFor(n, ip) })
		if i < 0 {
			return nil, overlay.Errorf(overlay.Invalid, "invalid address %s: none of the networks has a subnet that contains it; `heddle network ls` lists their subnets", ip)
		}

		field := &requests[i].IP6
		if ip.Is4() {
			field = &requests[i].IP
		}
		if field.IsValid() {
			return nil, overlay.Errorf(overlay.Invalid, "cannot use both %s and %s in network %s; give at most one address of each family for each network", *field, ip, refs[i])
		}
		*field = ip
	}
	return requests, nil
}

func hasSubnetFor(n overlay.NetworkRow, ip netip.Addr) bool {
	return slices.ContainsFunc(n.IPAM.Config, func(s overlay.IPAMConfigRow) bool { return s.Subnet.Contains(ip) })
}

// gatewayRank is lower for a network that is better suited to published ports.
func gatewayRank(n overlay.NetworkRow) int {
	switch {
	case n.Internal:
		return 2
	case !n.EnableIPv4:
		return 1
	}
	return 0
}

// attachAll attaches a workload to all of its networks or to none: after a failure it detaches the
// endpoints that it created, and keeps those that existed before.
func (c *cli) attachAll(
	cmd *cobra.Command, requests []overlay.AttachRequest,
) (attached []overlay.Endpoint, err error) {
	var before []overlay.Endpoint
	if len(requests) > 1 {
		// A node without an agent has no endpoints; the attach reports why.
		before, err = send(c, cmd, (*local.Client).Endpoints, true)
		if err != nil && overlay.KindOf(err) != overlay.NotMember {
			return nil, err
		}
	}

	var reply overlay.AttachReply
	for _, r := range requests {
		if reply, err = c.attach(cmd, r); err != nil {
			c.rollBack(cmd, newEndpoints(attached, before))
			return nil, err
		}
		attached = append(attached, reply.Endpoint)
	}

	for _, network := range reply.Restored {
		c.note("warning: %s is also still attached to network %s, with its options from before the reboot; if it no longer needs that, run `heddle detach %[1]s --network %[2]s`",
			reply.Endpoint.Name, network)
	}
	return attached, nil
}

// newEndpoints removes from attached the endpoints that were already working before.
func newEndpoints(attached, before []overlay.Endpoint) []overlay.Endpoint {
	return slices.DeleteFunc(attached, func(e overlay.Endpoint) bool {
		return slices.ContainsFunc(before, func(old overlay.Endpoint) bool {
			return old.ID == e.ID && old.State != overlay.EndpointLost
		})
	})
}

// rollBack detaches endpoints, even if the command was interrupted.
func (c *cli) rollBack(cmd *cobra.Command, created []overlay.Endpoint) {
	defer cmd.SetContext(cmd.Context())
	ctx, cancel := context.WithTimeout(context.WithoutCancel(cmd.Context()), detachTimeout)
	defer cancel()
	cmd.SetContext(ctx)

	for _, e := range created {
		err := c.detach(cmd, overlay.DetachRequest{
			Name: e.Name, Network: string(e.NetworkID), Grace: new(time.Duration),
		})
		if err != nil {
			c.note("warning: failed to roll back: %s; run `heddle detach %s --network %s`", err, e.Name, e.NetworkName)
		}
	}
}

// unique returns the distinct values in the order of their first occurrence.
func unique[T comparable](values []T) (distinct []T) {
	for _, v := range values {
		if !slices.Contains(distinct, v) {
			distinct = append(distinct, v)
		}
	}
	return distinct
}

// lastOf returns the last value, or the zero value if there is none.
func lastOf[T any](values []T) (last T) {
	if len(values) > 0 {
		last = values[len(values)-1]
	}
	return last
}
