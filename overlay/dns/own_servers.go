package dns

import (
	"context"
	"net"
	"net/netip"
	"slices"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// Overridable is an Upstream that a workload's own DNS servers replace.
type Overridable struct {
	Upstream
	// DialFrom returns a Dial whose packets are like the workload's own.
	DialFrom func(datapath.NS) Dial
}

// upstreamOf returns the upstream for a client's external names.
func upstreamOf(client *zone.Client, usual Upstream) Upstream {
	overridable, ok := usual.(Overridable)
	if !ok {
		return usual
	}

	var servers []netip.AddrPort
	for _, ip := range client.OwnServers() {
		servers = append(servers, netip.AddrPortFrom(ip, 53))
	}
	if len(servers) == 0 {
		return usual
	}
	return ownServers{Overridable: overridable, client: client, servers: servers}
}

// ownServers is the Upstream of a client that has its own DNS servers.
type ownServers struct {
	Overridable
	client  *zone.Client
	servers []netip.AddrPort
}

func (o ownServers) Forward(ctx context.Context, raw []byte, q *msg.Msg) ([]byte, error) {
	return forwardInOrder(ctx, o.dial, o.servers, raw, q)
}

// dial connects from the host, as Podman's resolver does. It connects as the workload if a policy
// must see the query, or if the server is a workload, to which the host has no route.
func (o ownServers) dial(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error) {
	asWorkload := slices.ContainsFunc(o.client.Zones(), func(z *zone.Zone) bool {
		_, isInNetwork := z.SubnetOf(server.Addr())
		return isInNetwork || z.Policy.Enforced()
	})
	if asWorkload {
		return o.DialFrom(o.client.Namespace)(ctx, network, server)
	}
	return dialFromHost(ctx, network, server)
}
