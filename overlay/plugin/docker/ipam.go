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

// addressSpace is the address space of heddle's IPAM driver.
const addressSpace = "heddle"

// The option addressType has the value gatewayType in a request for a gateway address. A pool's
// data may also contain a gateway under the key gatewayType.
const (
	addressType = "RequestAddressType"
	gatewayType = "com.docker.network.gateway"
)

const (
	poolTTL = time.Minute // how long a pool is kept until its network is created
	// reuseWindow is how long a released address is preferred for the next container. The engine
	// does not say which container an address is for, and a restart is a release followed by a
	// request. When a host boots, all addresses are released before the first container starts.
	reuseWindow = time.Minute
	maxReleased = 1024
	maxStatic   = 256 // per network
)

// pool is a subnet of a network that does not exist yet. The engine requests pools first.
type pool struct {
	overlay.Subnet
	chosen bool // heddle chose the subnet, not the user
	since  time.Time
}

// ReleasedAddress is an address that a container recently released.
type ReleasedAddress struct {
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

// requestPool returns a subnet of the network named in the options, or allocates one for a new
// network.
func (d *Driver) requestPool(_ context.Context, r poolRequest) (any, error) {
	var requested overlay.Subnet
	var err error
	if r.Pool != "" {
		if requested.Prefix, err = overlay.ParsePrefix("--subnet", r.Pool); err != nil {
			return nil, err
		}
		if requested.Prefix.Addr().Is4() == r.V6 {
			return nil, overlay.Errorf(overlay.Invalid,
				"subnet %s is not of the requested address family; omit --subnet, or try again", r.Pool)
		}
	}
	if r.SubPool != "" {
		if requested.Range, err = overlay.ParsePrefix("--ip-range", r.SubPool); err != nil {
			return nil, err
		}
	}
	if ref := r.Options[OptionID]; ref != "" {
		n, known := d.node.Network(overlay.NetworkID(ref))
		if !known {
			return nil, errUnknownNetwork(ref)
		}
		for _, s := range n.Subnets {
			if s.Prefix.Addr().Is4() != r.V6 && (r.Pool == "" || s.Prefix == requested.Prefix) {
				return poolReply{PoolID: ref + "/" + s.Prefix.String(), Pool: s.Prefix.String()},
					nil
			}
		}
		return nil, overlay.Errorf(overlay.Invalid, "network %s has no subnet %s of the requested family; list its subnets with `heddle network inspect %s`", n.Name, r.Pool, n.Name)
	}
	bits := 0
	if requested.Prefix.Addr().IsUnspecified() { // 0.0.0.0/26 asks for any subnet of that size
		bits, requested.Prefix = requested.Prefix.Bits(), netip.Prefix{}
		if bits == 0 || requested.Range.IsValid() {
			return nil, overlay.Errorf(overlay.Invalid, "invalid subnet %s: a request for any subnet of a given size needs a prefix length and no --ip-range; use 0.0.0.0/26, for example", r.Pool)
		}
	}
	if requested.Prefix.IsValid() { // the engine requests a gateway next, and not every subnet has room for one
		if err := requested.Validate(); err != nil {
			return nil, err
		}
	}
	return d.newPool(requested, !r.V6, bits)
}

func errUnknownNetwork(ref string) error {
	return overlay.Errorf(overlay.NotFound,
		"network %.40q is not known on this node; list the networks with `heddle network ls`", ref)
}

// newPool reserves a subnet for a network that the engine is about to create.
func (d *Driver) newPool(s overlay.Subnet, v4 bool, bits int) (any, error) {
	d.mu.Lock()
	var avoid []netip.Prefix
	for ref, p := range d.pools {
		if time.Since(p.since) > poolTTL {
			delete(d.pools, ref)
			continue
		}
		avoid = append(avoid, p.Prefix)
	}
	d.mu.Unlock()
	if slices.Contains(avoid, s.Prefix) {
		return nil, overlay.Errorf(overlay.InUse,
			"another network with subnet %s is being created on this host; try again in a moment",
			s.Prefix)
	}
	chosen := !s.Prefix.IsValid()
	if chosen {
		var err error
		if s.Prefix, err = d.node.Subnet(v4, bits, avoid); err != nil {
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

// releasePool forgets a pool whose network was never created. Other pools are removed with their
// network.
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

// findPool returns a pool's subnet and network. The network is empty if it does not exist yet.
func (d *Driver) findPool(id string) (ref string, n overlay.NetworkID, s overlay.Subnet, err error) {
	ref, text, _ := strings.Cut(id, "/")
	prefix, err := netip.ParsePrefix(text)
	d.mu.Lock()
	p, pending := d.pools[ref]
	n, created := d.state.Pools[ref]
	d.mu.Unlock()
	if err != nil || pending && p.Prefix != prefix {
		return ref, n, s, overlay.Errorf(overlay.NotFound,
			"address pool %.60q does not belong to heddle; remove and recreate the Docker network", id)
	}
	if pending {
		return ref, "", p.Subnet, nil
	}
	if !created {
		n = overlay.NetworkID(ref)
	}
	def, _ := d.node.Network(n)
	for _, s := range def.Subnets {
		if s.Prefix == prefix {
			return ref, n, s, nil
		}
	}
	// After Adopt, the engine still knows the pool by the subnet that was chosen for the duplicate.
	for _, s := range def.Subnets {
		if created && isIPv4(s) == prefix.Addr().Is4() {
			return ref, n, s, nil
		}
	}
	return ref, n, s, overlay.Errorf(overlay.NotFound,
		"no heddle network has the address pool %.60q; remove the Docker network and recreate it with -d heddle", id)
}

// requestAddress allocates a network's gateway address or a container's address.
func (d *Driver) requestAddress(ctx context.Context, r addressRequest) (any, error) {
	gateway := r.Options[addressType] == gatewayType
	if ref, _, _ := strings.Cut(r.PoolID, "/"); !gateway {
		if err := d.admit(ctx, func(s State) overlay.NetworkID { return s.Pools[ref] }); err != nil {
			return nil, err
		}
	}

	ref, n, s, err := d.findPool(r.PoolID)
	if err != nil {
		return nil, err
	}
	var requested netip.Addr
	if r.Address != "" {
		if requested, err = overlay.ParseAddr("--ip", r.Address); err != nil {
			return nil, err
		}
		if !s.Prefix.Contains(requested) {
			return nil, overlay.Errorf(overlay.Invalid,
				"address %s is not in subnet %s; choose an address in the subnet", requested, s.Prefix)
		}
	}
	reply := func(a netip.Addr) (any, error) {
		return map[string]string{"Address": netip.PrefixFrom(a, s.Prefix.Bits()).String()}, nil
	}
	switch {
	case n == "" && gateway:
		if !requested.IsValid() {
			requested = ipam.Gateway(s)
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		p := d.pools[ref]
		p.Gateway = requested
		d.pools[ref] = p
		return reply(requested)
	case n == "" && requested.IsValid() && requested != s.Gateway:
		// This is an --aux-address. Its name arrives with CreateNetwork.
		return reply(requested)
	case n == "" && requested.IsValid():
		return nil, overlay.Errorf(overlay.Invalid,
			"address %s is the gateway address; choose another --aux-address or --gateway",
			requested)
	case n == "":
		return nil, overlay.Errorf(overlay.Invalid,
			"subnet %s belongs to heddle, but the Docker network uses another driver; recreate it with -d heddle", s.Prefix)
	case gateway && requested.IsValid() && requested != s.Gateway:
		return nil, overlay.Errorf(overlay.Invalid,
			"the gateway of subnet %s is %s, not %s; omit --gateway", s.Prefix, s.Gateway,
			requested)
	case gateway:
		return reply(s.Gateway)
	}
	for _, aux := range s.Aux {
		if requested == aux {
			return reply(requested)
		}
	}
	a, err := d.reserve(ctx, n, s, requested)
	if err != nil {
		return nil, err
	}
	return reply(a)
}

// reserve reserves the address that a container requests, or else the most recently released one.
// Another container's static address is used only if no other is free, because that container may
// be about to start.
func (d *Driver) reserve(
	ctx context.Context, n overlay.NetworkID, s overlay.Subnet, requested netip.Addr,
) (netip.Addr, error) {
	if requested.IsValid() {
		a, err := d.node.Reserve(ctx, n, isIPv4(s), requested)
		if err == nil {
			d.saveStatic(n, a)
		}
		return a, err
	}
	for last := d.takeReleased(n, s.Prefix); last.IsValid(); last = d.takeReleased(n, s.Prefix) {
		if a, err := d.node.Reserve(ctx, n, isIPv4(s), last); err == nil {
			return a, nil
		}
	}
	var skipped []netip.Addr
	defer func() {
		for _, a := range skipped {
			// This fails only at shutdown, which drops all reservations anyway.
			_ = d.node.Unreserve(context.WithoutCancel(ctx), n, a)
		}
	}()
	for {
		a, err := d.node.Reserve(ctx, n, isIPv4(s), netip.Addr{})
		if err == nil && d.isStatic(n, a) {
			skipped = append(skipped, a)
			continue
		}
		if err != nil && len(skipped) > 0 {
			a, skipped, err = skipped[0], skipped[1:], nil
		}
		return a, err
	}
}

// saveStatic persists that a container has requested a static address, so that it is still set
// aside after a reboot.
func (d *Driver) saveStatic(n overlay.NetworkID, a netip.Addr) {
	if d.isStatic(n, a) {
		return
	}
	err := d.change(func(s *State) {
		static := append(slices.Clone(s.Static[n]), a)
		s.Static[n] = static[max(0, len(static)-maxStatic):]
	})
	if err != nil {
		d.log.Warn("failed to save static address; another container may get it after a reboot", "address", a,
			"err", err)
	}
}

func (d *Driver) isStatic(n overlay.NetworkID, a netip.Addr) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.state.Static[n], a)
}

func isIPv4(s overlay.Subnet) bool { return s.Prefix.Addr().Is4() }

func (d *Driver) takeReleased(n overlay.NetworkID, p netip.Prefix) (a netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.expireReleased()
	for i, r := range slices.Backward(d.released) {
		if r.Network == n && p.Contains(r.Addr) {
			d.released = slices.Delete(d.released, i, i+1)
			return r.Addr
		}
	}
	return a
}

// expireReleased forgets addresses that were released more than reuseWindow ago.
func (d *Driver) expireReleased() {
	d.released = slices.DeleteFunc(d.released,
		func(r ReleasedAddress) bool { return time.Since(r.At) > reuseWindow })
}

// releaseAddress releases an address. It does nothing if the network no longer exists.
func (d *Driver) releaseAddress(ctx context.Context, r addressRequest) (any, error) {
	_, n, s, err := d.findPool(r.PoolID)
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
	if err := d.node.Unreserve(ctx, n, a); err != nil {
		return nil, err
	}
	d.queueForReuse(n, a)
	return struct{}{}, nil
}

// queueForReuse keeps a released address for the next container that starts.
func (d *Driver) queueForReuse(n overlay.NetworkID, a netip.Addr) {
	if d.isStatic(n, a) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.released) == maxReleased {
		d.released = d.released[1:]
	}
	d.released = append(d.released, ReleasedAddress{n, a, time.Now()})
}
