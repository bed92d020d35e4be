//go:build linux

package daemon

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/event/journal"
)

// localNetworks implements the network API for node-local networks. It adds third-party drivers,
// parent interfaces and notes to what package localnet provides.
type localNetworks struct{ d *Daemon }

// Networks returns all node-local networks, without notes.
func (o localNetworks) Networks(context.Context) ([]overlay.NetworkRow, error) {
	return o.d.core.localNets.Rows(), nil
}

// Network returns a node-local network with the notes about its subnets.
func (o localNetworks) Network(_ context.Context, ref string) (overlay.NetworkRow, error) {
	row, err := o.d.core.localNets.Row(ref)
	if err == nil {
		o.d.addSubnetNotes(&row)
	}
	return row, err
}

// CreateNetwork creates a node-local network. Outside a cluster, it starts the standalone agent.
func (o localNetworks) CreateNetwork(
	ctx context.Context, spec overlay.NetworkSpec,
) (row overlay.NetworkRow, err error) {
	if err := spec.ValidateNew(); err != nil {
		return row, err
	}
	defer func() { o.logEvent(row, "created", err) }()

	if spec.HasPluginDriver() {
		if _, err := o.d.core.drivers().Find(ctx, spec.Driver, host.NetworkDriver); err != nil {
			return row, err
		}
	}

	o.d.membership.changeMu.Lock()
	defer o.d.membership.changeMu.Unlock()
	if m := o.d.membership.current(); m != nil {
		if id := m.networkNames()[spec.Name]; id != "" {
			return row, overlay.Errorf(overlay.Exists,
				"cluster network %q already exists (%s); choose another name for the node-local network",
				spec.Name, id.Short())
		}
	} else if err := o.d.membership.startStandalone(); err != nil {
		return row, err
	}

	if spec, err = o.d.fitToParent(spec); err != nil {
		return row, err
	}
	if row, err = o.d.core.localNets.Create(spec); err != nil {
		return row, err
	}

	if !spec.HasPluginDriver() {
		o.d.addHostNotes(&row)
		o.d.addSubnetNotes(&row)
		return row, nil
	}
	if err = o.d.core.drivers().Create(ctx, o.d.localNetwork(row.ID)); err != nil {
		err = errors.Join(err, o.d.core.localNets.Remove(string(row.ID)))
	}
	return row, err
}

// fitToParent adapts a network to its parent interface, if it has one.
func (d *Daemon) fitToParent(spec overlay.NetworkSpec) (overlay.NetworkSpec, error) {
	if !spec.IsOnHostSegment() || spec.Parent() == "" {
		return spec, nil
	}
	links, err := d.core.kernel.Links()
	if err != nil {
		return spec, host.WithKind(err)
	}
	return spec.On(links)
}

// localSubnet picks a subnet for a node-local network that is about to be created outside a
// cluster.
func (d *Daemon) localSubnet(v4 bool, bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	d.membership.changeMu.Lock()
	defer d.membership.changeMu.Unlock()
	if d.membership.current() == nil {
		if err := d.membership.startStandalone(); err != nil {
			return netip.Prefix{}, err
		}
	}
	return d.core.localNets.Subnet(v4, bits, avoid)
}

// localNetwork returns the definition of a node-local network.
func (d *Daemon) localNetwork(id overlay.NetworkID) overlay.Network {
	return localnet.StateSource{Networks: d.core.localNets}.State().Networks.At(id)
}

// UpdateNetwork updates a network. Added subnets are adapted to its parent interface.
func (o localNetworks) UpdateNetwork(
	_ context.Context, ref string, u overlay.NetworkUpdate,
) (row overlay.NetworkRow, err error) {
	if row, err = o.d.core.localNets.Row(ref); err != nil {
		return row, err
	}

	spec := o.d.localNetwork(row.ID).NetworkSpec
	existing := len(spec.Subnets)
	spec.Subnets = slices.Concat(spec.Subnets, u.Subnets)
	if len(u.Subnets) > 0 || len(u.Parents) > 0 {
		if spec, err = o.d.fitToParent(spec.Moved(u.Parents)); err != nil {
			return row, err
		}
		u.Subnets = spec.Subnets[existing:]
	}

	row, err = o.d.core.localNets.Update(ref, u)
	if err != nil {
		return row, err
	}
	o.logEvent(row, "updated", nil)
	o.d.addHostNotes(&row)
	o.d.addSubnetNotes(&row)
	return row, nil
}

// RemoveNetwork removes a network, first from its third-party driver if it has one.
func (o localNetworks) RemoveNetwork(ctx context.Context, ref string) error {
	row, err := o.d.core.localNets.Row(ref)
	if err != nil {
		return err
	}

	def := o.d.localNetwork(row.ID)
	isEmpty := len(row.Endpoints) == 0
	if def.HasRemoteIPAM() && isEmpty { // the IPAM driver is not called again once the network is gone
		_, err := o.d.core.findIPAM(def.IPAM.Driver)
		if err != nil && overlay.KindOf(err) != overlay.NotFound {
			return err
		}
	}
	if def.HasPluginDriver() && isEmpty {
		if err := o.d.core.drivers().Remove(ctx, def); err != nil {
			return err
		}
	}

	err = o.d.core.localNets.Remove(string(row.ID))
	o.logEvent(row, "removed", err)
	return err
}

// logEvent records an event for a node-local network if err is nil.
func (o localNetworks) logEvent(row overlay.NetworkRow, action string, err error) {
	if err != nil {
		return
	}
	o.d.core.log.Info("node-local network "+action, journal.Event(event.Event{
		Kind:       event.Network,
		Action:     action,
		ID:         string(row.ID),
		Name:       row.Name,
		Attributes: map[string]string{"driver": row.Driver},
	}))
}

// networkNames returns the IDs of the cluster networks that this node knows, by name.
func (m *member) networkNames() map[string]overlay.NetworkID {
	ids := map[string]overlay.NetworkID{}
	for id, n := range m.state().All() {
		ids[n.Name] = id
	}
	return ids
}

// has reports whether ref is the name, ID or ID prefix of a node-local network. The name of a
// cluster network takes precedence over an ID prefix.
func (o localNetworks) has(ref string) bool {
	if o.d.core.localNets.Has(ref) {
		return true
	}
	if _, err := o.d.core.localNets.Row(ref); err != nil {
		return false
	}
	m := o.d.membership.current()
	return m == nil || m.networkNames()[ref] == ""
}

// ensurePredefined creates the Docker-style networks "host" and "none" on first use.
func (d *Daemon) ensurePredefined(ctx context.Context, name string) error {
	spec := overlay.NetworkSpec{Name: name, Driver: name}
	if !spec.HasNoLinks() || d.core.localNets.Has(name) {
		return nil
	}
	_, err := localNetworks{d}.CreateNetwork(ctx, spec)
	if overlay.KindOf(err) == overlay.Exists {
		return nil
	}
	return err
}

// Endpoints returns the endpoints in node-local networks.
func (o localNetworks) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	if !o.d.core.localNets.Any() {
		return []overlay.Endpoint{}, nil
	}
	endpoints, err := o.d.endpoints(ctx)
	return slices.DeleteFunc(endpoints, func(e overlay.Endpoint) bool {
		return !o.d.core.localNets.Has(string(e.NetworkID))
	}), err
}

// endpoints returns this node's endpoints in all networks.
func (d *Daemon) endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	a, err := d.membership.agent()
	if err != nil {
		return nil, err
	}
	all, err := a.Endpoints(ctx)
	d.addHandshakes(all)
	return all, err
}
