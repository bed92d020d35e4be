package docker

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// RequestPool requests a subnet from an IPAM driver: s, or any subnet of the family if s.Prefix is
// zero. It also reserves the gateway and auxiliary addresses, and returns the driver's pool ID and
// the subnet. On failure, it releases everything that it reserved.
func (p *Plugin) RequestPool(
	s overlay.Subnet, v4 bool, options map[string]string,
) (pool string, subnet overlay.Subnet, err error) {
	reply, err := p.pool(s, v4, options)
	if err != nil {
		return "", subnet, err
	}
	defer func() {
		if err != nil {
			_ = p.ReleasePool(reply.PoolID, subnet) // the first error is more useful
		}
	}()
	subnet.Range = s.Range
	if subnet.Prefix, err = netip.ParsePrefix(reply.Pool); err != nil ||
		subnet.Prefix.Addr().Is4() != v4 {
		return "", subnet, overlay.Errorf(overlay.Internal,
			"plugin %s returned %.60q, which is not a subnet of the requested family; check its log", p.Name, reply.Pool)
	}
	if gateway := reply.Data[gatewayType]; gateway != "" && !s.Gateway.IsValid() {
		subnet.Gateway, err = p.addr(gateway)
	} else {
		subnet.Gateway, err = p.request(reply.PoolID, s.Gateway,
			map[string]string{addressType: gatewayType})
	}
	for name, aux := range s.Aux {
		if err != nil {
			break
		}
		if subnet.Aux == nil {
			subnet.Aux = map[string]netip.Addr{}
		}
		if aux, err = p.request(reply.PoolID, aux, nil); err == nil {
			subnet.Aux[name] = aux
		}
	}
	return reply.PoolID, subnet, err
}

// pool calls RequestPool in the driver's default local address space.
func (p *Plugin) pool(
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
	return create(context.Background(), p, "IpamDriver.RequestPool", r,
		func(late poolReply) { _ = p.release("ReleasePool", poolID{late.PoolID}) })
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
	return p.release("ReleasePool", poolID{pool})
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
	return p.request(pool, requested, options)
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
	refused := func(err error) bool { return overlay.KindOf(err) == overlay.Unsupported }
	reply, err := p.pool(s, s.Prefix.Addr().Is4(), options)
	if err != nil && !refused(err) {
		return pool, err
	}
	if err == nil {
		pool = reply.PoolID
	}
	if _, err = p.request(pool, s.Gateway, map[string]string{
		addressType: gatewayType,
	}); err != nil && !refused(err) {
		return pool, err
	}
	for _, a := range slices.Concat(slices.Collect(maps.Values(s.Aux)), allocated) {
		if _, err := p.request(pool, a, nil); err != nil && !refused(err) {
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
	if err := p.callIPAM(method, request, nil); overlay.KindOf(err) != overlay.Unsupported {
		return err
	}
	return nil
}

// callIPAM calls an IPAM driver method. It cannot be canceled, because an allocation must be known
// in order to be released.
func (p *Plugin) callIPAM(method string, request, response any) error {
	return p.call(context.Background(), "IpamDriver."+method, request, response)
}

func (p *Plugin) request(
	pool string, requested netip.Addr, options map[string]string,
) (netip.Addr, error) {
	r := addressRequest{PoolID: pool, Options: options}
	if requested.IsValid() {
		r.Address = requested.String()
	}
	type given struct{ Address string }
	reply, err := create(context.Background(), p, "IpamDriver.RequestAddress", r, func(late given) {
		if a, err := p.addr(late.Address); err == nil {
			_ = p.ReleaseAddress(pool, a)
		}
	})
	if err != nil {
		return netip.Addr{}, err
	}
	return p.addr(reply.Address)
}

// addr parses an address in CIDR notation.
func (p *Plugin) addr(s string) (netip.Addr, error) {
	a, err := netip.ParsePrefix(s)
	if err != nil {
		return netip.Addr{}, overlay.Errorf(overlay.Internal,
			"plugin %s returned invalid address %.60q; check its log", p.Name, s)
	}
	return a.Addr(), nil
}
