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

// addressData is what the IPAM driver has given a network. Addresses are written with their
// subnet's length.
type addressData struct {
	AddressSpace string
	Pool         string
	Gateway      string
	AuxAddresses map[string]string
}

// createNetwork notes which network a Docker network is, or makes one for it. The engine repeats it
// for all its networks when it starts.
func (d *Driver) createNetwork(ctx context.Context, r networkRequest) (any, error) {
	if err := checkID("network", r.NetworkID); err != nil {
		return nil, err
	}
	if _, known := d.networkOf(r.NetworkID); known {
		return struct{}{}, nil
	}
	d.mu.Lock()
	before, again := d.state.Making[r.NetworkID]
	d.mu.Unlock()
	if again {
		if id, err := d.finish(ctx, r.NetworkID, before); err != nil || id != "" {
			return struct{}{}, err
		}
	}
	options := texts(r.Options["com.docker.network.generic"])
	id := overlay.NetworkID(options[OptionID])
	if id == "" && BySwarm(ctx) {
		return nil, errMadeBySwarm
	}
	data := append(r.IPv4Data, r.IPv6Data...)
	canHalve := id == "" && !(overlay.NetworkSpec{Driver: options["driver"]}).IsOnHostSegment()
	for _, a := range data {
		if a.AddressSpace != addressSpace && (a.AddressSpace != engineSpace || !canHalve) {
			return nil, overlay.Errorf(overlay.Invalid,
				"the network needs addresses that no two hosts give out twice; add --ipam-driver heddle")
		}
	}
	if id != "" {
		if _, known := d.node.Network(id); !known {
			return nil, unknown(string(id))
		}
		return struct{}{}, d.change(func(s *State) { s.Networks[r.NetworkID] = id })
	}
	spec, pools, err := d.specOf(r, data, options)
	if err != nil {
		return nil, err
	}
	if err := d.change(func(s *State) {
		s.Making[r.NetworkID] = Making{time.Now(), pools}
	}); err != nil {
		return nil, err
	}
	if id, err = d.node.CreateNetwork(ctx, spec); err != nil {
		if overlay.KindOf(err) != overlay.Unavailable { // it may be made all the same
			_ = d.change(func(s *State) { delete(s.Making, r.NetworkID) })
		}
		return nil, err
	}
	if err = d.made(r.NetworkID, id, pools); err != nil { // the engine forgets the network
		_ = d.node.RemoveNetwork(context.WithoutCancel(ctx), id)
	}
	return struct{}{}, err
}

// checkID refuses what the engine does not call anything.
func checkID(what, id string) error {
	if len(id) < 12 || len(id) > 64 ||
		strings.Trim(id, "0123456789abcdefghijklmnopqrstuvwxyz") != "" {
		return overlay.Errorf(overlay.Invalid, "%.70q is no ID that Docker's engine gives a %s", id,
			what)
	}
	return nil
}

// texts are the options that are text.
func texts(v any) map[string]string {
	out := map[string]string{}
	all, _ := v.(map[string]any)
	for k, v := range all {
		if s, ok := v.(string); ok {
			out[k] = s
		}
	}
	return out
}

// specOf is the network that a user has asked Docker for, and the pools that are its subnets. The
// name is not told: it is called by its ID until somebody renames it.
func (d *Driver) specOf(
	r networkRequest, data []addressData, options map[string]string,
) (spec overlay.NetworkSpec, pools []string, err error) {
	internal, _ := r.Options["com.docker.network.internal"].(bool)
	spec = overlay.NetworkSpec{
		Name: "docker-" + r.NetworkID[:12], Driver: overlay.DriverOverlay,
		IPv4: len(r.IPv4Data) > 0, IPv6: len(r.IPv6Data) > 0, Internal: internal,
		Labels: map[string]string{LabelNetwork: r.NetworkID},
	}
	switch v := options["driver"]; v {
	case "":
	case overlay.DriverOverlay, overlay.DriverBridge, overlay.DriverMacvlan, overlay.DriverIPvlan:
		spec.Driver = v
	default:
		return spec, nil, overlay.Errorf(overlay.Unsupported,
			"containers get interfaces of heddle's drivers overlay, bridge, macvlan and ipvlan, not of %.60q; use one of these", v)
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
				"the network is on the segment of %s, whose subnet and router it needs; add --subnet and --gateway, and --ip-range with a part of it that nobody else gives out", spec.Parent())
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

// claim finds the pool that the engine has asked for, for a network that it makes now, and whether
// heddle has chosen the subnet. A subnet of the engine's own IPAM driver has no pool.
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
		ref, s, chosen = "", halved(prefix, a.Gateway), false
	} else if !found {
		return "", s, false, overlay.Errorf(overlay.NotFound,
			"subnet %s was not asked for, or too long ago; create the network again", prefix)
	}
	for name, text := range a.AuxAddresses {
		aux, err := netip.ParsePrefix(text)
		if err != nil {
			return "", s, false, overlay.Errorf(overlay.Invalid,
				"aux-address %s=%.60q is no address with its subnet's length", name, text)
		}
		if s.Aux == nil {
			s.Aux = map[string]netip.Addr{}
		}
		s.Aux[name] = aux.Addr()
	}
	return ref, s, chosen, nil
}

// engineSpace marks the addresses of the engine's own IPAM driver.
const engineSpace = "LocalDefault"

// halved is a subnet of that driver. It gives this host's containers the lowest addresses that are
// free, and knows of no other host: so heddle's come from the upper half.
func halved(p netip.Prefix, gateway string) overlay.Subnet {
	g, _ := netip.ParsePrefix(gateway) // without one the subnet gets the usual
	upper := netip.PrefixFrom(ipam.PrefixRange(p).Last, p.Bits()+1).Masked()
	return overlay.Subnet{Prefix: p, Gateway: g.Addr(), Range: upper}
}

// networkOf is which network a Docker network is.
func (d *Driver) networkOf(docker string) (overlay.NetworkID, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	id, known := d.state.Networks[docker]
	return id, known
}

type networkID struct{ NetworkID string }

// deleteNetwork forgets a Docker network and, if no other one stands for the same heddle network,
// calls RemoveIfUnused. Docker deletes its network whatever the reply is. Swarm deletes its own
// with a host's last task, which says nothing about the heddle network.
func (d *Driver) deleteNetwork(ctx context.Context, r networkID) (any, error) {
	id, known := d.networkOf(r.NetworkID)
	if !known {
		return struct{}{}, nil
	}
	d.mu.Lock()
	others, named := 0, slices.Collect(maps.Keys(d.state.Named))
	for k, n := range d.state.Networks {
		if n == id && k != r.NetworkID {
			others++
		}
	}
	d.mu.Unlock()
	var err error
	if others == 0 && !BySwarm(ctx) {
		err = d.RemoveIfUnused(ctx, id)
	}
	if overlay.KindOf(err) == overlay.InUse {
		d.log.Info("keeping a network that was removed from Docker", "reason", err)
		err = nil
	}
	// Stopped containers keep their static addresses for as long as the network exists.
	stale := slices.DeleteFunc(named, func(n overlay.NetworkID) bool {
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
			delete(s.Named, n)
		}
	}))
}
