package docker

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

// addressSpace marks the addresses that this driver has given to a network.
const addressSpace = "heddle"

// What a request for an address says of a gateway's. A pool may come with one under the same name.
const (
	addressType = "RequestAddressType"
	gatewayType = "com.docker.network.gateway"
)

const (
	poolTime = time.Minute // for which a pool waits for its network
	// backTime is how long after its return an address is given to the next container first: the
	// engine does not say for which one it asks, and a restart is a return and a request. When a
	// host boots, all addresses are returned before the first container starts.
	backTime    = time.Minute
	maxReturned = 1024
	maxNamed    = 256 // of a network
)

// pool is a subnet of a network that is about to be made. The engine asks for it first.
type pool struct {
	overlay.Subnet
	chosen bool // by heddle
	since  time.Time
}

// Returned is an address that a container has had.
type Returned struct {
	Network overlay.NetworkID `json:"network"`
	Addr    netip.Addr        `json:"addr"`
	At      time.Time         `json:"-"`
}

type poolRequest struct {
	AddressSpace string
	Pool         string
	SubPool      string
	Options      map[string]string
	V6           bool
}

type poolReply struct {
	PoolID string
	Pool   string
	Data   map[string]string `json:",omitempty"`
}

// requestPool answers with a subnet of the network that the options name, or chooses one for a
// network that is to be made.
func (d *Driver) requestPool(_ context.Context, r poolRequest) (any, error) {
	var asked overlay.Subnet
	var err error
	if r.Pool != "" {
		if asked.Prefix, err = overlay.ParsePrefix("--subnet", r.Pool); err != nil {
			return nil, err
		}
		if asked.Prefix.Addr().Is4() == r.V6 {
			return nil, overlay.Errorf(overlay.Invalid,
				"subnet %s is of the other family than the engine says; leave --subnet out, or ask again", r.Pool)
		}
	}
	if r.SubPool != "" {
		if asked.Range, err = overlay.ParsePrefix("--ip-range", r.SubPool); err != nil {
			return nil, err
		}
	}
	if ref := r.Options[OptionID]; ref != "" {
		n, known := d.node.Network(overlay.NetworkID(ref))
		if !known {
			return nil, unknown(ref)
		}
		for _, s := range n.Subnets {
			if s.Prefix.Addr().Is4() != r.V6 && (r.Pool == "" || s.Prefix == asked.Prefix) {
				return poolReply{PoolID: ref + "/" + s.Prefix.String(), Pool: s.Prefix.String()},
					nil
			}
		}
		return nil, overlay.Errorf(overlay.Invalid, "network %s has no subnet %s of that family; `heddle network inspect %s` lists what it has", n.Name, r.Pool, n.Name)
	}
	bits := 0
	if asked.Prefix.Addr().IsUnspecified() { // 0.0.0.0/26 asks for any subnet of that size
		bits, asked.Prefix = asked.Prefix.Bits(), netip.Prefix{}
		if bits == 0 || asked.Range.IsValid() {
			return nil, overlay.Errorf(overlay.Invalid, "subnet %s asks for any subnet of a size, which needs a prefix length and no --ip-range; use 0.0.0.0/26, for example", r.Pool)
		}
	}
	if asked.Prefix.IsValid() { // the engine asks for a gateway next, which not every subnet has
		if err := asked.Validate(); err != nil {
			return nil, err
		}
	}
	return d.newPool(asked, !r.V6, bits)
}

func unknown(ref string) error {
	return overlay.Errorf(overlay.NotFound,
		"network %.40q is not known on this node; `heddle network ls` lists those that are", ref)
}

// newPool keeps a subnet for the network that the engine is about to make.
func (d *Driver) newPool(s overlay.Subnet, v4 bool, bits int) (any, error) {
	d.mu.Lock()
	var beside []netip.Prefix
	for ref, p := range d.pools {
		if time.Since(p.since) > poolTime {
			delete(d.pools, ref)
			continue
		}
		beside = append(beside, p.Prefix)
	}
	d.mu.Unlock()
	if slices.Contains(beside, s.Prefix) {
		return nil, overlay.Errorf(overlay.InUse,
			"another network with subnet %s is being made on this host; try again in a moment",
			s.Prefix)
	}
	chosen := !s.Prefix.IsValid()
	if chosen {
		var err error
		if s.Prefix, err = d.node.Subnet(v4, bits, beside); err != nil {
			return nil, err
		}
		if err := s.Validate(); err != nil {
			return nil, err
		}
	}
	token := make([]byte, 8)
	_, _ = rand.Read(token)
	ref := hex.EncodeToString(token)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pools[ref] = pool{s, chosen, time.Now()}
	return poolReply{PoolID: ref + "/" + s.Prefix.String(), Pool: s.Prefix.String()}, nil
}

type poolID struct{ PoolID string }

// releasePool forgets a pool whose network was not made. That of a network goes with it.
func (d *Driver) releasePool(_ context.Context, r poolID) (any, error) {
	ref, _, _ := strings.Cut(r.PoolID, "/")
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.pools, ref)
	return struct{}{}, nil
}

type addressRequest struct {
	PoolID  string
	Address string
	Options map[string]string
}

// find is the subnet that a pool is, and its network, or "" before there is one.
func (d *Driver) find(id string) (ref string, n overlay.NetworkID, s overlay.Subnet, err error) {
	ref, text, _ := strings.Cut(id, "/")
	prefix, err := netip.ParsePrefix(text)
	d.mu.Lock()
	p, pending := d.pools[ref]
	n, made := d.state.Pools[ref]
	d.mu.Unlock()
	if err != nil || pending && p.Prefix != prefix {
		return ref, n, s, overlay.Errorf(overlay.NotFound,
			"address pool %.60q is not heddle's; remove the Docker network and make it again", id)
	}
	if pending {
		return ref, "", p.Subnet, nil
	}
	if !made {
		n = overlay.NetworkID(ref)
	}
	def, _ := d.node.Network(n)
	for _, s := range def.Subnets {
		if s.Prefix == prefix {
			return ref, n, s, nil
		}
	}
	return ref, n, s, overlay.Errorf(overlay.NotFound,
		"heddle has no network with the address pool %.60q; remove the Docker network, and make it again with -d heddle", id)
}

// requestAddress gives an address: a network's gateway, or one for a container.
func (d *Driver) requestAddress(ctx context.Context, r addressRequest) (any, error) {
	ref, n, s, err := d.find(r.PoolID)
	if err != nil {
		return nil, err
	}
	var asked netip.Addr
	if r.Address != "" {
		if asked, err = overlay.ParseAddr("--ip", r.Address); err != nil {
			return nil, err
		}
		if !s.Prefix.Contains(asked) {
			return nil, overlay.Errorf(overlay.Invalid,
				"address %s is not in subnet %s; choose one that is", asked, s.Prefix)
		}
	}
	gateway := r.Options[addressType] == gatewayType
	reply := func(a netip.Addr) (any, error) {
		return map[string]string{"Address": netip.PrefixFrom(a, s.Prefix.Bits()).String()}, nil
	}
	switch {
	case n == "" && gateway:
		if !asked.IsValid() {
			asked = ipam.Gateway(s)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		p := d.pools[ref]
		p.Gateway = asked
		d.pools[ref] = p
		return reply(asked)
	case n == "" && asked.IsValid() && asked != s.Gateway:
		// --aux-address; CreateNetwork tells its name
		return reply(asked)
	case n == "" && asked.IsValid():
		return nil, overlay.Errorf(overlay.Invalid,
			"address %s is the gateway's; choose another --aux-address, or name another --gateway",
			asked)
	case n == "":
		return nil, overlay.Errorf(overlay.Invalid,
			"subnet %s is heddle's, but the Docker network has another driver; make it again with -d heddle", s.Prefix)
	case gateway && asked.IsValid() && asked != s.Gateway:
		return nil, overlay.Errorf(overlay.Invalid,
			"the gateway of subnet %s is %s, not %s; leave out --gateway", s.Prefix, s.Gateway,
			asked)
	case gateway:
		return reply(s.Gateway)
	}
	for _, aux := range s.Aux {
		if asked == aux {
			return reply(asked)
		}
	}
	a, err := d.reserve(ctx, n, s, asked)
	if err != nil {
		return nil, err
	}
	return reply(a)
}

// reserve keeps an address for a container: the one that it names, or the one that was returned
// last. What another container has named is left to it as long as there are others: it may
// start right after.
func (d *Driver) reserve(
	ctx context.Context, n overlay.NetworkID, s overlay.Subnet, asked netip.Addr,
) (netip.Addr, error) {
	if asked.IsValid() {
		a, err := d.node.Reserve(ctx, n, a4(s), asked)
		if err == nil {
			d.remember(n, a)
		}
		return a, err
	}
	for last := d.takeReturned(n, s.Prefix); last.IsValid(); last = d.takeReturned(n, s.Prefix) {
		if a, err := d.node.Reserve(ctx, n, a4(s), last); err == nil {
			return a, nil
		}
	}
	var aside []netip.Addr
	defer func() {
		for _, a := range aside {
			// fails when the node ends, which forgets all of them
			_ = d.node.Return(context.WithoutCancel(ctx), n, a)
		}
	}()
	for {
		a, err := d.node.Reserve(ctx, n, a4(s), netip.Addr{})
		if err == nil && d.isNamed(n, a) {
			aside = append(aside, a)
			continue
		}
		if err != nil && len(aside) > 0 {
			a, aside, err = aside[0], aside[1:], nil
		}
		return a, err
	}
}

// remember keeps that a container has named an address, for the next start of the host.
func (d *Driver) remember(n overlay.NetworkID, a netip.Addr) {
	if d.isNamed(n, a) {
		return
	}
	err := d.change(func(s *State) {
		named := append(slices.Clone(s.Named[n]), a)
		s.Named[n] = named[max(0, len(named)-maxNamed):]
	})
	if err != nil {
		d.log.Warn("after a reboot another container may get this address", "address", a,
			"err", err)
	}
}

func (d *Driver) isNamed(n overlay.NetworkID, a netip.Addr) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.state.Named[n], a)
}

func a4(s overlay.Subnet) bool { return s.Prefix.Addr().Is4() }

func (d *Driver) takeReturned(n overlay.NetworkID, p netip.Prefix) (a netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.dropReturned()
	for i, r := range slices.Backward(d.returned) {
		if r.Network == n && p.Contains(r.Addr) {
			d.returned = slices.Delete(d.returned, i, i+1)
			return r.Addr
		}
	}
	return a
}

// dropReturned forgets what is not given first any more.
func (d *Driver) dropReturned() {
	d.returned = slices.DeleteFunc(d.returned,
		func(r Returned) bool { return time.Since(r.At) > backTime })
}

// releaseAddress takes an address back. That of a network that is gone went with it.
func (d *Driver) releaseAddress(ctx context.Context, r addressRequest) (any, error) {
	_, n, s, err := d.find(r.PoolID)
	if overlay.KindOf(err) == overlay.NotFound || err == nil && n == "" {
		return struct{}{}, nil
	}
	a, err := overlay.ParseAddr("address", r.Address)
	if err != nil {
		return nil, err
	}
	if a == s.Gateway {
		return struct{}{}, nil
	}
	if err := d.node.Return(ctx, n, a); err != nil {
		return nil, err
	}
	d.offer(n, a)
	return struct{}{}, nil
}

// offer keeps a returned address for the next container that starts.
func (d *Driver) offer(n overlay.NetworkID, a netip.Addr) {
	if d.isNamed(n, a) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.returned) == maxReturned {
		d.returned = d.returned[1:]
	}
	d.returned = append(d.returned, Returned{n, a, time.Now()})
}
