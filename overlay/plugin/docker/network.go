package docker

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

const maxLabelValue = 256 // see overlay.ValidateLabel

type networkRequest struct {
	NetworkID string
	Options   map[string]any
	IPv4Data  []addressData
	IPv6Data  []addressData
}

// addressData is a subnet that the IPAM driver has allocated to a network. Addresses are in CIDR
// notation.
type addressData struct {
	AddressSpace string
	Pool         string
	Gateway      string
	AuxAddresses map[string]string
}

// createNetwork maps a Docker network to a heddle network, which it creates if necessary. At
// startup, the engine repeats the call for all of its networks.
func (d *Driver) createNetwork(ctx context.Context, r networkRequest) (any, error) {
	if err := checkID("network", r.NetworkID); err != nil {
		return nil, err
	}
	if _, known := d.NetworkOf(r.NetworkID); known {
		return struct{}{}, nil
	}

	d.mu.Lock()
	pending, retried := d.state.Pending[r.NetworkID]
	d.mu.Unlock()
	if retried {
		if id, err := d.resumeCreate(ctx, r.NetworkID, pending); err != nil || id != "" {
			return struct{}{}, err
		}
	}

	options := stringOptions(r.Options["com.docker.network.generic"])
	id := overlay.NetworkID(options[OptionID])
	if id == "" && IsSwarmRequest(ctx) {
		return nil, errCreatedBySwarm
	}

	// Docker's own IPAM driver can share a subnet with heddle only as upperHalf describes.
	isOnHostSegment := overlay.NetworkSpec{Driver: options["driver"]}.IsOnHostSegment()
	canSplitSubnets := id == "" && !isOnHostSegment
	subnets := append(r.IPv4Data, r.IPv6Data...)
	for _, data := range subnets {
		isSplit := data.AddressSpace == engineAddressSpace && canSplitSubnets
		if data.AddressSpace != addressSpace && !isSplit {
			return nil, overlay.Errorf(overlay.Invalid,
				"the network needs addresses that are unique across hosts; add --ipam-driver heddle")
		}
	}

	if id != "" {
		return struct{}{}, d.mapToExisting(r.NetworkID, id)
	}
	spec, pools, err := d.networkSpec(r, subnets, options)
	if err != nil {
		return nil, err
	}
	return struct{}{}, d.createAndMap(ctx, r.NetworkID, spec, pools)
}

// mapToExisting maps a Docker network to the heddle network that its options name.
func (d *Driver) mapToExisting(dockerID string, id overlay.NetworkID) error {
	if _, known := d.node.Network(id); !known {
		return errUnknownNetwork(string(id))
	}
	return d.updateState(func(s *State) { s.Networks[dockerID] = id })
}

// createAndMap creates a heddle network, and maps a Docker network and its pools to it. The network
// is pending meanwhile, so that an interrupted creation can be resumed or undone.
func (d *Driver) createAndMap(
	ctx context.Context, dockerID string, spec overlay.NetworkSpec, pools []string,
) error {
	err := d.updateState(func(s *State) {
		s.Pending[dockerID] = PendingNetwork{Since: time.Now(), Pools: pools}
	})
	if err != nil {
		return err
	}

	id, err := d.node.CreateNetwork(ctx, spec)
	if err != nil {
		if overlay.KindOf(err) != overlay.Unavailable { // otherwise it may have been created anyway
			_ = d.updateState(func(s *State) { delete(s.Pending, dockerID) })
		}
		return err
	}

	if err := d.saveMapping(dockerID, id, pools); err != nil {
		_ = d.node.RemoveNetwork(context.WithoutCancel(ctx), id) // the engine discards its network
		return err
	}
	return nil
}

// checkID returns an error if id is not a valid Docker ID.
func checkID(kind, id string) error {
	isAlphanumeric := strings.Trim(id, "0123456789abcdefghijklmnopqrstuvwxyz") == ""
	if len(id) < 12 || len(id) > 64 || !isAlphanumeric {
		return overlay.Errorf(overlay.Invalid, "invalid ID %.70q for a Docker %s", id, kind)
	}
	return nil
}

// stringOptions returns the options in v that have string values.
func stringOptions(v any) map[string]string {
	options := map[string]string{}
	all, _ := v.(map[string]any)
	for key, value := range all {
		if s, ok := value.(string); ok {
			options[key] = s
		}
	}
	return options
}

// networkSpec returns the specification and pools of a network created through Docker. The request
// has no name, so the network is named after its ID until it is renamed.
func (d *Driver) networkSpec(
	r networkRequest, subnets []addressData, options map[string]string,
) (spec overlay.NetworkSpec, pools []string, err error) {
	internal, _ := r.Options["com.docker.network.internal"].(bool)
	spec = overlay.NetworkSpec{
		Name:     ProvisionalName(r.NetworkID),
		Driver:   cmp.Or(options["driver"], overlay.DriverOverlay),
		IPv4:     len(r.IPv4Data) > 0,
		IPv6:     len(r.IPv6Data) > 0,
		Internal: internal,
		Labels:   map[string]string{LabelNetwork: r.NetworkID},
	}
	if !slices.Contains(containerDrivers, spec.Driver) {
		return spec, nil, overlay.Errorf(overlay.Unsupported,
			"unsupported driver %.60q for containers; use overlay, bridge, macvlan or ipvlan", spec.Driver)
	}

	delete(options, "driver")
	ignored, err := ApplyOptions(&spec, options)
	if err != nil {
		return spec, nil, err
	}
	if len(ignored) > 0 {
		list := strings.Join(ignored, " ")
		spec.Labels[LabelIgnoredOptions] = list[:min(len(list), maxLabelValue)]
		d.log.Warn("ignoring options that have no effect on this network",
			"network", spec.Name, "options", list)
	}

	if pools, err = d.addSubnets(&spec, subnets); err != nil {
		return spec, nil, err
	}
	return spec, pools, spec.Validate()
}

// containerDrivers are the drivers that a network created through Docker may have.
var containerDrivers = []string{
	overlay.DriverOverlay, overlay.DriverBridge, overlay.DriverMacvlan, overlay.DriverIPvlan,
}

// addSubnets adds the subnets of a new network to spec, and returns the keys of their pools.
func (d *Driver) addSubnets(spec *overlay.NetworkSpec, subnets []addressData) (pools []string, err error) {
	needsSegmentSubnet := spec.IsOnHostSegment() && spec.Parent() != "" && !spec.IsReachedByRoutes()
	for _, data := range subnets {
		ref, p, err := d.poolFor(data)
		if err != nil {
			return nil, err
		}
		if p.isAuto && needsSegmentSubnet && d.hasSegmentSubnet(spec.Parent(), isIPv4(p.Subnet)) {
			return nil, overlay.Errorf(overlay.Invalid,
				"the network is on the segment of %s and needs its subnet and router; add --subnet, --gateway, and an --ip-range that nothing else assigns addresses from", spec.Parent())
		}

		if p.isAuto {
			spec.Labels[LabelAutoSubnets] = strings.TrimSpace(spec.Labels[LabelAutoSubnets] + " " + p.Prefix.String())
		}
		spec.Subnets = append(spec.Subnets, p.Subnet)
		if ref != "" {
			pools = append(pools, ref)
		}
	}
	return pools, nil
}

// hasSegmentSubnet reports whether the host's addresses show, or might show, that a parent's segment has a
// subnet of one family. Containers in any other subnet would be cut off from it.
func (d *Driver) hasSegmentSubnet(parent string, v4 bool) bool {
	links, err := d.node.HostLinks()
	return err != nil || slices.ContainsFunc(links[parent], func(p netip.Prefix) bool {
		return p.Addr().Is4() == v4 && !p.Addr().IsLinkLocalUnicast()
	})
}

// poolFor returns the pool that the engine requested for a subnet of a new network, with its
// auxiliary addresses, and the pool's key. A subnet from Docker's own IPAM driver has no key.
func (d *Driver) poolFor(data addressData) (ref string, p pool, err error) {
	prefix, err := overlay.ParsePrefix("subnet", data.Pool)
	if err != nil {
		return "", pool{}, err
	}

	if data.AddressSpace == engineAddressSpace {
		p.Subnet = upperHalf(prefix, data.Gateway)
	} else if ref, p = d.pendingPool(prefix); ref == "" {
		return "", pool{}, overlay.Errorf(overlay.NotFound,
			"the pool for subnet %s was not requested or has expired; create the network again", prefix)
	}

	for name, text := range data.AuxAddresses {
		aux, err := netip.ParsePrefix(text)
		if err != nil {
			return "", pool{}, overlay.Errorf(overlay.Invalid,
				"invalid aux-address %s=%.60q: expected CIDR notation", name, text)
		}
		if p.Aux == nil {
			p.Aux = map[string]netip.Addr{}
		}
		p.Aux[name] = aux.Addr()
	}
	return ref, p, nil
}

// pendingPool returns the pool that was requested for a subnet, and its key. The key is empty if
// there is no such pool.
func (d *Driver) pendingPool(subnet netip.Prefix) (string, pool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	for ref, p := range d.pools {
		if p.Prefix == subnet {
			return ref, p
		}
	}
	return "", pool{}
}

// engineAddressSpace is the address space of Docker's own IPAM driver.
const engineAddressSpace = "LocalDefault"

// upperHalf returns a subnet from Docker's own IPAM driver, with heddle's range limited to the
// upper half. That driver assigns the lowest free addresses and is unaware of other hosts.
func upperHalf(p netip.Prefix, gateway string) overlay.Subnet {
	gatewayCIDR, _ := netip.ParsePrefix(gateway) // a zero gateway selects the default
	return overlay.Subnet{Prefix: p, Gateway: gatewayCIDR.Addr(), Range: ipam.UpperHalf(p)}
}

// NetworkOf returns the heddle network that a Docker network maps to.
func (d *Driver) NetworkOf(dockerID string) (overlay.NetworkID, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	id, known := d.state.Networks[dockerID]
	return id, known
}

// maxFormer limits State.Former.
const maxFormer = 512

// IsFormerNetwork reports whether an ID is that of a removed Docker network with heddle's driver.
// Stopped containers may still refer to it.
func (d *Driver) IsFormerNetwork(dockerID string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Contains(d.state.Former, dockerID)
}

type deleteNetworkRequest struct{ NetworkID string }

// deleteNetwork forgets a Docker network and, if no other one maps to the same heddle network,
// calls removeIfUnused. Docker deletes its network regardless of the reply. Swarm deletes its
// network along with a host's last task, which does not mean that the heddle network is unused.
func (d *Driver) deleteNetwork(ctx context.Context, r deleteNetworkRequest) (any, error) {
	id, known := d.NetworkOf(r.NetworkID)
	if !known {
		return struct{}{}, nil
	}

	d.mu.Lock()
	withStatic := slices.Collect(maps.Keys(d.state.Static))
	others := slices.DeleteFunc(slices.Collect(maps.Keys(d.state.Networks)), func(dockerID string) bool {
		return d.state.Networks[dockerID] != id || dockerID == r.NetworkID
	})
	d.mu.Unlock()

	// The engine may have lost a network without a call, as when its local-kv.db is deleted.
	isShared := slices.ContainsFunc(others, func(dockerID string) bool { return !d.hooks.LacksNetwork(ctx, dockerID) })
	removed := []string{r.NetworkID}
	if !isShared {
		removed = append(others, r.NetworkID)
	}

	var err error
	if !isShared && !IsSwarmRequest(ctx) {
		err = d.removeIfUnused(ctx, id, "")
	}
	if overlay.KindOf(err) == overlay.InUse {
		d.log.Info("keeping a network that was removed from Docker", "reason", err)
		err = nil
	}

	// Stopped containers keep their static addresses for as long as the network exists.
	stale := slices.DeleteFunc(withStatic, func(n overlay.NetworkID) bool {
		_, exists := d.node.Network(n)
		return exists
	})

	saveErr := d.updateState(func(s *State) {
		maps.DeleteFunc(s.Networks, func(dockerID string, _ overlay.NetworkID) bool { return slices.Contains(removed, dockerID) })
		former := slices.Concat(s.Former, removed)
		s.Former = former[max(0, len(former)-maxFormer):]
		if isShared {
			return
		}
		maps.DeleteFunc(s.Pools, func(_ string, n overlay.NetworkID) bool { return n == id })
		s.Released = slices.DeleteFunc(s.Released, func(r ReleasedAddress) bool { return r.Network == id })
		for _, n := range stale {
			delete(s.Static, n)
		}
	})
	return struct{}{}, errors.Join(err, saveErr)
}
