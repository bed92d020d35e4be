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
)

// addressSpace is the address space of heddle's IPAM driver.
const addressSpace = "heddle"

// poolTTL is how long a pool is kept until its network is created.
const poolTTL = time.Minute

// pool is a subnet of a network that does not exist yet. The engine requests pools first.
type pool struct {
	overlay.Subnet
	isAuto  bool // heddle chose the subnet, not the user
	created time.Time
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

// newPoolReply returns a pool with the ID REF/SUBNET. The ref is the ID of an existing network, or
// a random key in Driver.pools and later in State.Pools.
func newPoolReply(ref string, subnet netip.Prefix) poolReply {
	return poolReply{PoolID: ref + "/" + subnet.String(), Pool: subnet.String()}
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

	if id := r.Options[OptionID]; id != "" {
		return d.existingPool(id, r, requested.Prefix)
	}

	bits := 0
	if requested.Prefix.Addr().IsUnspecified() { // 0.0.0.0/26 asks for any subnet of that size
		bits = requested.Prefix.Bits()
		requested.Prefix = netip.Prefix{}
		if bits == 0 || requested.Range.IsValid() {
			return nil, overlay.Errorf(overlay.Invalid,
				"invalid subnet %s: a request for any subnet of a given size needs a prefix length and no --ip-range; use 0.0.0.0/26, for example",
				r.Pool)
		}
	}

	// The engine requests a gateway next, and not every subnet has room for one.
	if requested.Prefix.IsValid() {
		if err := requested.Validate(); err != nil {
			return nil, err
		}
	}
	return d.newPool(requested, !r.V6, bits)
}

// existingPool returns the pool for a subnet of an existing network: the requested one, or else the
// first of the requested family.
func (d *Driver) existingPool(networkID string, r poolRequest, requested netip.Prefix) (any, error) {
	n, known := d.node.Network(overlay.NetworkID(networkID))
	if !known {
		return nil, errUnknownNetwork(networkID)
	}

	for _, s := range n.Subnets {
		hasFamily := isIPv4(s) != r.V6
		if hasFamily && (r.Pool == "" || s.Prefix == requested) {
			return newPoolReply(networkID, s.Prefix), nil
		}
	}
	return nil, overlay.Errorf(overlay.Invalid,
		"network %s has no subnet %s of the requested family; list its subnets with `heddle network inspect %s`",
		n.Name, r.Pool, n.Name)
}

func errUnknownNetwork(ref string) error {
	return overlay.Errorf(overlay.NotFound,
		"network %.40q is not known on this node; list the networks with `heddle network ls`", ref)
}

// newPool reserves a subnet for a network that the engine is about to create.
func (d *Driver) newPool(subnet overlay.Subnet, v4 bool, bits int) (any, error) {
	d.newPoolMu.Lock()
	defer d.newPoolMu.Unlock()

	avoid := d.pendingSubnets()
	if slices.Contains(avoid, subnet.Prefix) {
		return nil, overlay.Errorf(overlay.InUse,
			"another network with subnet %s is being created on this host; try again in a moment",
			subnet.Prefix)
	}

	isAuto := !subnet.Prefix.IsValid()
	if isAuto {
		var err error
		if subnet.Prefix, err = d.node.Subnet(v4, bits, avoid); err != nil {
			return nil, err
		}
		if err := subnet.Validate(); err != nil {
			return nil, err
		}
	}

	token := make([]byte, 8)
	_, _ = rand.Read(token)
	ref := hex.EncodeToString(token)

	d.mu.Lock()
	defer d.mu.Unlock()
	d.pools[ref] = pool{Subnet: subnet, isAuto: isAuto, created: time.Now()}
	return newPoolReply(ref, subnet.Prefix), nil
}

// pendingSubnets returns the subnets of the networks that are being created, and forgets the pools
// that have expired.
func (d *Driver) pendingSubnets() (subnets []netip.Prefix) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for ref, p := range d.pools {
		if time.Since(p.created) > poolTTL {
			delete(d.pools, ref)
			continue
		}
		subnets = append(subnets, p.Prefix)
	}
	return subnets
}

type releasePoolRequest struct{ PoolID string }

// releasePool forgets a pool whose network was never created. Other pools are removed with their
// network.
func (d *Driver) releasePool(_ context.Context, r releasePoolRequest) (any, error) {
	ref, _, _ := strings.Cut(r.PoolID, "/")
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.pools, ref)
	return struct{}{}, nil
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
	network, _ := d.node.Network(n)
	for _, s := range network.Subnets {
		if s.Prefix == prefix {
			return ref, n, s, nil
		}
	}

	// After Adopt, the engine still knows the pool by the subnet that was chosen for the duplicate.
	for _, s := range network.Subnets {
		if created && isIPv4(s) == prefix.Addr().Is4() {
			return ref, n, s, nil
		}
	}
	return ref, n, s, overlay.Errorf(overlay.NotFound,
		"no heddle network has the address pool %.60q; remove the Docker network and recreate it with -d heddle", id)
}

func isIPv4(s overlay.Subnet) bool { return s.Prefix.Addr().Is4() }
