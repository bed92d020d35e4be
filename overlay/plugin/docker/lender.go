package docker

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// RequestPool asks an IPAM driver for a subnet: the one given, or any of a family where its Prefix
// is not set. It answers what the driver calls it, and the subnet with its gateway, which like the
// aux addresses is taken from then on. When it fails, nothing is.
func (p *Plugin) RequestPool(
	s overlay.Subnet, v4 bool, options map[string]string,
) (pool string, given overlay.Subnet, err error) {
	reply, err := p.pool(s, v4, options)
	if err != nil {
		return "", given, err
	}
	defer func() {
		if err != nil {
			_ = p.ReleasePool(reply.PoolID, given) // the first error says more
		}
	}()
	given.Range = s.Range
	if given.Prefix, err = netip.ParsePrefix(reply.Pool); err != nil ||
		given.Prefix.Addr().Is4() != v4 {
		return "", given, overlay.Errorf(overlay.Internal,
			"the plugin %s gives the subnet %.60q, which is none of the family asked for; look at its log", p.Name, reply.Pool)
	}
	if own := reply.Data[gatewayType]; own != "" && !s.Gateway.IsValid() {
		given.Gateway, err = p.addr(own)
	} else {
		given.Gateway, err = p.request(reply.PoolID, s.Gateway,
			map[string]string{addressType: gatewayType})
	}
	for name, aux := range s.Aux {
		if err != nil {
			break
		}
		if given.Aux == nil {
			given.Aux = map[string]netip.Addr{}
		}
		if aux, err = p.request(reply.PoolID, aux, nil); err == nil {
			given.Aux[name] = aux
		}
	}
	return reply.PoolID, given, err
}

// pool is the driver's answer to a request for a subnet.
func (p *Plugin) pool(
	s overlay.Subnet, v4 bool, options map[string]string,
) (reply poolReply, err error) {
	var spaces struct{ LocalDefaultAddressSpace string }
	if err := p.ask("GetDefaultAddressSpaces", nil, &spaces); err != nil {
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

// ReleasePool returns a subnet with its gateway and aux addresses.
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

// Capabilities are what an IPAM driver wants besides what it is asked.
type Capabilities struct {
	RequiresMACAddress    bool
	RequiresRequestReplay bool
}

// macOption says, in a request for an address, which MAC is to be behind it.
const macOption = "com.docker.network.endpoint.macaddress"

// RequestAddress asks an IPAM driver for an address: the one given, or any where it is not set. It
// hears the MAC where it wants to.
func (p *Plugin) RequestAddress(
	pool string, asked netip.Addr, mac overlay.MAC,
) (netip.Addr, error) {
	var options map[string]string
	if p.lend.RequiresMACAddress && !mac.IsZero() {
		options = map[string]string{macOption: mac.String()}
	}
	return p.request(pool, asked, options)
}

// Replay tells an IPAM driver that wants it what it has given in an earlier life of this node: a
// subnet with its gateway and aux addresses, and further addresses. It answers what the driver
// calls the subnet now. What is refused the driver still knows.
func (p *Plugin) Replay(
	pool string, s overlay.Subnet, options map[string]string, given []netip.Addr,
) (string, error) {
	if !p.lend.RequiresRequestReplay {
		return pool, nil
	}
	refused := func(err error) bool { return overlay.KindOf(err) == overlay.Unsupported }
	now, err := p.pool(s, s.Prefix.Addr().Is4(), options)
	if err != nil && !refused(err) {
		return pool, err
	}
	if err == nil {
		pool = now.PoolID
	}
	if _, err = p.request(pool, s.Gateway, map[string]string{
		addressType: gatewayType,
	}); err != nil && !refused(err) {
		return pool, err
	}
	for _, a := range slices.Concat(slices.Collect(maps.Values(s.Aux)), given) {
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

// release has the driver take something back. What it refuses it does not have: it would
// do so each time.
func (p *Plugin) release(method string, ask any) error {
	if err := p.ask(method, ask, nil); overlay.KindOf(err) != overlay.Unsupported {
		return err
	}
	return nil
}

// ask asks the IPAM driver. Nobody breaks it off: what it has given must be known,
// to be given back.
func (p *Plugin) ask(method string, ask, answer any) error {
	return p.call(context.Background(), "IpamDriver."+method, ask, answer)
}

func (p *Plugin) request(
	pool string, asked netip.Addr, options map[string]string,
) (netip.Addr, error) {
	r := addressRequest{PoolID: pool, Options: options}
	if asked.IsValid() {
		r.Address = asked.String()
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

// addr reads an address, which comes with its subnet's length.
func (p *Plugin) addr(s string) (netip.Addr, error) {
	a, err := netip.ParsePrefix(s)
	if err != nil {
		return netip.Addr{}, overlay.Errorf(overlay.Internal,
			"the plugin %s gives the address %.60q, which is none; look at its log", p.Name, s)
	}
	return a.Addr(), nil
}
