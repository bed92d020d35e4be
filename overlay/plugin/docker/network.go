package docker

import (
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
	if _, known := d.networkOf(r.NetworkID); known {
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
	data := append(r.IPv4Data, r.IPv6Data...)
	canHalve := id == "" && !(overlay.NetworkSpec{Driver: options["driver"]}).IsOnHostSegment()
	for _, a := range data {
		if a.AddressSpace != addressSpace && (a.AddressSpace != engineSpace || !canHalve) {
			return nil, overlay.Errorf(overlay.Invalid,
				"the network needs addresses that are unique across hosts; add --ipam-driver heddle")
		}
	}
	if id != "" {
		if _, known := d.node.Network(id); !known {
			return nil, errUnknownNetwork(string(id))
		}
		return struct{}{}, d.change(func(s *State) { s.Networks[r.NetworkID] = id })
	}
	spec, pools, err := d.specOf(r, data, options)
	if err != nil {
		return nil, err
	}
	if err := d.change(func(s *State) {
		s.Pending[r.NetworkID] = PendingNetwork{time.Now(), pools}
	}); err != nil {
		return nil, err
	}
	if id, err = d.node.CreateNetwork(ctx, spec); err != nil {
		if overlay.KindOf(err) != overlay.Unavailable { // otherwise it may have been created anyway
			_ = d.change(func(s *State) { delete(s.Pending, r.NetworkID) })
		}
		return nil, err
	}
	if err = d.saveMapping(r.NetworkID, id, pools); err != nil { // the engine discards the network on error
		_ = d.node.RemoveNetwork(context.WithoutCancel(ctx), id)
	}
	return struct{}{}, err
}

// checkID returns an error if id is not a valid Docker ID.
func checkID(what, id string) error {
	if len(id) < 12 || len(id) > 64 ||
		strings.Trim(id, "0123456789abcdefghijklmnopqrstuvwxyz") != "" {
		return overlay.Errorf(overlay.Invalid, "invalid ID %.70q for a Docker %s", id,
			what)
	}
	return nil
}

// stringOptions returns the options in v that have string values.
func stringOptions(v any) map[string]string {
	out := map[string]string{}
	all, _ := v.(map[string]any)
	for k, v := range all {
		if s, ok := v.(string); ok {
			out[k] = s
		}
	}
	return out
}

// specOf returns the specification and pools of a network created through Docker. The request has
// no name, so the network is named after its ID until it is renamed.
func (d *Driver) specOf(
	r networkRequest, data []addressData, options map[string]string,
) (spec overlay.NetworkSpec, pools []string, err error) {
	internal, _ := r.Options["com.docker.network.internal"].(bool)
	spec = overlay.NetworkSpec{
		Name: ProvisionalName(r.NetworkID), Driver: overlay.DriverOverlay,
		IPv4: len(r.IPv4Data) > 0, IPv6: len(r.IPv6Data) > 0, Internal: internal,
		Labels: map[string]string{LabelNetwork: r.NetworkID},
	}
	switch v := options["driver"]; v {
	case "":
	case overlay.DriverOverlay, overlay.DriverBridge, overlay.DriverMacvlan, overlay.DriverIPvlan:
		spec.Driver = v
	default:
		return spec, nil, overlay.Errorf(overlay.Unsupported,
			"unsupported driver %.60q for containers; use overlay, bridge, macvlan or ipvlan", v)
	}
	delete(options, "driver")
	ignored, err := applyOptions(&spec, options)
	if err != nil {
		return spec, nil, err
	}
	if len(ignored) > 0 {
		list := strings.Join(ignored, " ")
		spec.Labels[LabelIgnoredOptions] = list[:min(len(list), maxLabelValue)]
		d.log.Warn("ignoring com.docker.network.* options that have no effect on this network", "network", spec.Name, "options", list)
	}
	onSegment := spec.IsOnHostSegment() && spec.Parent() != "" && !spec.IsReachedByRoutes()
	for _, a := range data {
		ref, s, chosen, err := d.claim(a)
		if err != nil {
			return spec, nil, err
		}
		if chosen && onSegment {
			return spec, nil, overlay.Errorf(overlay.Invalid,
				"the network is on the segment of %s and needs its subnet and router; add --subnet, --gateway, and an --ip-range that nothing else assigns addresses from", spec.Parent())
		}
		if chosen {
			spec.Labels[LabelAutoSubnets] = strings.TrimSpace(spec.Labels[LabelAutoSubnets] + " " + s.Prefix.String())
		}
		spec.Subnets = append(spec.Subnets, s)
		if ref != "" {
			pools = append(pools, ref)
		}
	}
	return spec, pools, spec.Validate()
}

// claim returns the pool that the engine requested for a subnet of a new network, and reports
// whether heddle chose the subnet. A subnet from Docker's own IPAM driver has no pool.
func (d *Driver) claim(a addressData) (ref string, s overlay.Subnet, chosen bool, err error) {
	prefix, err := overlay.ParsePrefix("subnet", a.Pool)
	if err != nil {
		return "", s, false, err
	}
	d.mu.Lock()
	found := false
	for k, p := range d.pools {
		if p.Prefix == prefix {
			ref, s, chosen, found = k, p.Subnet, p.chosen, true
		}
	}
	d.mu.Unlock()
	if a.AddressSpace == engineSpace {
		ref, s, chosen = "", upperHalf(prefix, a.Gateway), false
	} else if !found {
		return "", s, false, overlay.Errorf(overlay.NotFound,
			"the pool for subnet %s was not requested or has expired; create the network again", prefix)
	}
	for name, text := range a.AuxAddresses {
		aux, err := netip.ParsePrefix(text)
		if err != nil {
			return "", s, false, overlay.Errorf(overlay.Invalid,
				"invalid aux-address %s=%.60q: expected CIDR notation", name, text)
		}
		if s.Aux == nil {
			s.Aux = map[string]netip.Addr{}
		}
		s.Aux[name] = aux.Addr()
	}
	return ref, s, chosen, nil
}

// engineSpace is the address space of Docker's own IPAM driver.
const engineSpace = "LocalDefault"

// upperHalf returns a subnet from Docker's own IPAM driver, with heddle's range limited to the
// upper half. That driver assigns the lowest free addresses and is unaware of other hosts.
func upperHalf(p netip.Prefix, gateway string) overlay.Subnet {
	g, _ := netip.ParsePrefix(gateway) // a zero gateway selects the default
	upper := netip.PrefixFrom(ipam.PrefixRange(p).Last, p.Bits()+1).Masked()
	return overlay.Subnet{Prefix: p, Gateway: g.Addr(), Range: upper}
}

// networkOf returns the heddle network that a Docker network maps to.
func (d *Driver) networkOf(dockerID string) (overlay.NetworkID, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	id, known := d.state.Networks[dockerID]
	return id, known
}

type networkID struct{ NetworkID string }

// deleteNetwork forgets a Docker network and, if no other one maps to the same heddle network,
// calls removeIfUnused. Docker deletes its network regardless of the reply. Swarm deletes its
// network along with a host's last task, which does not mean that the heddle network is unused.
func (d *Driver) deleteNetwork(ctx context.Context, r networkID) (any, error) {
	id, known := d.networkOf(r.NetworkID)
	if !known {
		return struct{}{}, nil
	}
	d.mu.Lock()
	others, withStatic := 0, slices.Collect(maps.Keys(d.state.Static))
	for k, n := range d.state.Networks {
		if n == id && k != r.NetworkID {
			others++
		}
	}
	d.mu.Unlock()
	var err error
	if others == 0 && !IsSwarmRequest(ctx) {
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
	return struct{}{}, errors.Join(err, d.change(func(s *State) {
		delete(s.Networks, r.NetworkID)
		if others > 0 {
			return
		}
		for ref, n := range s.Pools {
			if n == id {
				delete(s.Pools, ref)
			}
		}
		for _, n := range stale {
			delete(s.Static, n)
		}
	}))
}
