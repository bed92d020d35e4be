package docker

import (
	"cmp"
	"context"
	"net/netip"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// The option addressType has the value gatewayType in a request for a gateway address. A pool's
// data may also contain a gateway under the key gatewayType.
const (
	addressType = "RequestAddressType"
	gatewayType = "com.docker.network.gateway"
)

type addressRequest struct {
	PoolID  string
	Address string
	Options map[string]string
}

// requestAddress allocates a network's gateway address or a container's address.
func (d *Driver) requestAddress(ctx context.Context, r addressRequest) (any, error) {
	isGateway := r.Options[addressType] == gatewayType
	if !isGateway {
		ref, _, _ := strings.Cut(r.PoolID, "/")
		if err := d.admit(ctx, func(s State) overlay.NetworkID { return s.Pools[ref] }); err != nil {
			return nil, err
		}
	}

	ref, network, subnet, err := d.findPool(r.PoolID)
	if err != nil && !isGateway {
		return nil, cmp.Or(d.node.CheckReady(), err)
	}
	if err != nil {
		return nil, err
	}
	requested, err := parseRequestedAddr(r.Address, subnet.Prefix)
	if err != nil {
		return nil, err
	}

	var addr netip.Addr
	switch isPending := network == ""; {
	case isPending && isGateway:
		addr = d.setPendingGateway(ref, subnet, requested)
	case isPending:
		// This is an --aux-address. Its name arrives with CreateNetwork.
		addr, err = requested, checkAuxAddr(subnet, requested)
	case isGateway:
		addr, err = subnet.Gateway, checkGateway(subnet, requested)
	case isAuxAddr(subnet, requested):
		addr = requested
	default:
		addr, err = d.reserve(ctx, network, subnet, requested)
	}
	if err != nil {
		return nil, err
	}
	return map[string]string{"Address": netip.PrefixFrom(addr, subnet.Prefix.Bits()).String()}, nil
}

// parseRequestedAddr parses an address that must be in subnet. It returns the zero address for "".
func parseRequestedAddr(text string, subnet netip.Prefix) (netip.Addr, error) {
	if text == "" {
		return netip.Addr{}, nil
	}
	addr, err := overlay.ParseAddr("--ip", text)
	if err != nil {
		return netip.Addr{}, err
	}
	if !subnet.Contains(addr) {
		return netip.Addr{}, overlay.Errorf(overlay.Invalid,
			"address %s is not in subnet %s; choose an address in the subnet", addr, subnet)
	}
	return addr, nil
}

// setPendingGateway sets and returns the gateway of a pool whose network does not exist yet. A zero
// address selects the default.
func (d *Driver) setPendingGateway(ref string, subnet overlay.Subnet, gateway netip.Addr) netip.Addr {
	if !gateway.IsValid() {
		gateway = ipam.Gateway(subnet)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pools[ref]
	p.Gateway = gateway
	d.pools[ref] = p
	return gateway
}

// checkAuxAddr checks a request for an address other than the gateway in a pool that has no heddle
// network.
func checkAuxAddr(subnet overlay.Subnet, requested netip.Addr) error {
	if !requested.IsValid() { // only containers request any address
		return overlay.Errorf(overlay.Invalid,
			"subnet %s belongs to heddle, but the Docker network uses another driver; recreate it with -d heddle", subnet.Prefix)
	}
	if requested == subnet.Gateway {
		return overlay.Errorf(overlay.Invalid,
			"address %s is the gateway address; choose another --aux-address or --gateway", requested)
	}
	return nil
}

// checkGateway checks a request for the gateway of an existing network.
func checkGateway(subnet overlay.Subnet, requested netip.Addr) error {
	if requested.IsValid() && requested != subnet.Gateway {
		return overlay.Errorf(overlay.Invalid,
			"the gateway of subnet %s is %s, not %s; omit --gateway", subnet.Prefix, subnet.Gateway, requested)
	}
	return nil
}

func isAuxAddr(subnet overlay.Subnet, addr netip.Addr) bool {
	for _, aux := range subnet.Aux {
		if aux == addr {
			return true
		}
	}
	return false
}

// releaseAddress releases an address. It does nothing if the network no longer exists.
func (d *Driver) releaseAddress(ctx context.Context, r addressRequest) (any, error) {
	_, network, subnet, err := d.findPool(r.PoolID)
	if err != nil || network == "" { // findPool fails only if there is no such pool
		return struct{}{}, nil
	}

	addr, err := overlay.ParseAddr("address", r.Address)
	if err != nil {
		return nil, err
	}
	if addr == subnet.Gateway {
		return struct{}{}, nil
	}

	if err := d.node.Unreserve(ctx, network, addr); err != nil {
		return nil, err
	}
	d.queueForReuse(network, addr)
	return struct{}{}, nil
}
