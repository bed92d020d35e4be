package docker

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// RequestPool requests a subnet from an IPAM driver, or any subnet of the family if requested.Prefix
// is zero. It also reserves the gateway and auxiliary addresses, and returns the driver's pool ID
// and the subnet. On failure, it releases everything that it reserved.
func (p *Plugin) RequestPool(
	requested overlay.Subnet, v4 bool, options map[string]string,
) (pool string, subnet overlay.Subnet, err error) {
	reply, err := p.requestPool(requested, v4, options)
	if err != nil {
		return "", subnet, err
	}
	defer func() {
		if err != nil {
			_ = p.ReleasePool(reply.PoolID, subnet) // the first error is more useful
		}
	}()

	subnet.Range = requested.Range
	subnet.Prefix, err = netip.ParsePrefix(reply.Pool)
	if err != nil || isIPv4(subnet) != v4 {
		return "", subnet, overlay.Errorf(overlay.Internal,
			"plugin %s returned %.60q, which is not a subnet of the requested family; check its log", p.Name, reply.Pool)
	}

	if gateway := reply.Data[gatewayType]; gateway != "" && !requested.Gateway.IsValid() {
		subnet.Gateway, err = p.parseAddr(gateway)
	} else {
		subnet.Gateway, err = p.requestGateway(reply.PoolID, requested.Gateway)
	}
	if err != nil {
		return reply.PoolID, subnet, err
	}

	for name, aux := range requested.Aux {
		if subnet.Aux == nil {
			subnet.Aux = map[string]netip.Addr{}
		}
		aux, err = p.requestAddress(reply.PoolID, aux, nil)
		if err != nil {
			return reply.PoolID, subnet, err
		}
		subnet.Aux[name] = aux
	}
	return reply.PoolID, subnet, nil
}

// requestPool calls RequestPool in the driver's default local address space.
func (p *Plugin) requestPool(
	s overlay.Subnet, v4 bool, options map[string]string,
) (reply poolReply, err error) {
	var spaces struct{ LocalDefaultAddressSpace string }
	if err := p.callIPAM("GetDefaultAddressSpaces", nil, &spaces); err != nil {
		return reply, err
	}

	r := poolRequest{AddressSpace: spaces.LocalDefaultAddressSpace, Options: options, V6: !v4}
	if s.Prefix.IsValid() {
		r.Pool = s.Prefix.String()
	}
	if s.Range.IsValid() {
		r.SubPool = s.Range.String()
	}

	undo := func(late poolReply) { _ = p.release("ReleasePool", releasePoolRequest{PoolID: late.PoolID}) }
	return create(context.Background(), p, "IpamDriver.RequestPool", r, undo)
}

// ReleasePool releases a subnet with its gateway and auxiliary addresses.
func (p *Plugin) ReleasePool(pool string, s overlay.Subnet) error {
	for _, a := range s.Aux {
		if err := p.ReleaseAddress(pool, a); err != nil {
			return err
		}
	}
	if s.Gateway.IsValid() {
		if err := p.ReleaseAddress(pool, s.Gateway); err != nil {
			return err
		}
	}
	return p.release("ReleasePool", releasePoolRequest{PoolID: pool})
}

// Capabilities are the optional protocol features that an IPAM driver requires.
type Capabilities struct {
	RequiresMACAddress    bool
	RequiresRequestReplay bool
}

// macOption passes the endpoint's MAC address in an address request.
const macOption = "com.docker.network.endpoint.macaddress"

// RequestAddress requests an address from an IPAM driver, or any address if requested is zero.
// It passes the MAC address if the driver requires it.
func (p *Plugin) RequestAddress(
	pool string, requested netip.Addr, mac overlay.MAC,
) (netip.Addr, error) {
	var options map[string]string
	if p.capabilities.RequiresMACAddress && !mac.IsZero() {
		options = map[string]string{macOption: mac.String()}
	}
	return p.requestAddress(pool, requested, options)
}

// Replay repeats the allocations from before a daemon restart, if the IPAM driver requires that: a
// subnet with its gateway and auxiliary addresses, and the allocated addresses. It returns the
// current pool ID. A rejected request is taken to mean that the driver still has the allocation.
func (p *Plugin) Replay(
	pool string, s overlay.Subnet, options map[string]string, allocated []netip.Addr,
) (string, error) {
	if !p.capabilities.RequiresRequestReplay {
		return pool, nil
	}

	reply, err := p.requestPool(s, isIPv4(s), options)
	if ignoreRejection(err) != nil {
		return pool, err
	}
	if err == nil {
		pool = reply.PoolID
	}

	if _, err := p.requestGateway(pool, s.Gateway); ignoreRejection(err) != nil {
		return pool, err
	}
	for _, a := range slices.Concat(slices.Collect(maps.Values(s.Aux)), allocated) {
		if _, err := p.requestAddress(pool, a, nil); ignoreRejection(err) != nil {
			return pool, err
		}
	}
	return pool, nil
}

// ReleaseAddress returns an address.
func (p *Plugin) ReleaseAddress(pool string, a netip.Addr) error {
	return p.release("ReleaseAddress", addressRequest{PoolID: pool, Address: a.String()})
}

// release calls a Release method. A rejection counts as success, because it means that the driver
// does not have the resource and would reject every retry.
func (p *Plugin) release(method string, request any) error {
	return ignoreRejection(p.callIPAM(method, request, nil))
}

// ignoreRejection returns nil if err means that the plugin has responded with an error.
func ignoreRejection(err error) error {
	if overlay.KindOf(err) == overlay.Unsupported {
		return nil
	}
	return err
}

// callIPAM calls an IPAM driver method. It cannot be canceled, because an allocation must be known
// in order to be released.
func (p *Plugin) callIPAM(method string, request, response any) error {
	return p.call(context.Background(), "IpamDriver."+method, request, response)
}

func (p *Plugin) requestGateway(pool string, requested netip.Addr) (netip.Addr, error) {
	return p.requestAddress(pool, requested, map[string]string{addressType: gatewayType})
}

func (p *Plugin) requestAddress(
	pool string, requested netip.Addr, options map[string]string,
) (netip.Addr, error) {
	r := addressRequest{PoolID: pool, Options: options}
	if requested.IsValid() {
		r.Address = requested.String()
	}

	type addressReply struct{ Address string }
	undo := func(late addressReply) {
		if a, err := p.parseAddr(late.Address); err == nil {
			_ = p.ReleaseAddress(pool, a)
		}
	}
	reply, err := create(context.Background(), p, "IpamDriver.RequestAddress", r, undo)
	if err != nil {
		return netip.Addr{}, err
	}
	return p.parseAddr(reply.Address)
}

// parseAddr parses an address in CIDR notation.
func (p *Plugin) parseAddr(s string) (netip.Addr, error) {
	a, err := netip.ParsePrefix(s)
	if err != nil {
		return netip.Addr{}, overlay.Errorf(overlay.Internal,
			"plugin %s returned invalid address %.60q; check its log", p.Name, s)
	}
	return a.Addr(), nil
}
