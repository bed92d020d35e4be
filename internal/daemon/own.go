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

// ownNetworks are the networks of this node's own, with what the daemon adds: others' drivers, the
// links of the host, and notes.
type ownNetworks struct{ d *Daemon }

// Networks are all, without notes.
func (o ownNetworks) Networks(context.Context) ([]overlay.NetworkRow, error) {
	return o.d.core.own.Rows(), nil
}

func (o ownNetworks) Network(_ context.Context, ref string) (overlay.NetworkRow, error) {
	row, err := o.d.core.own.Row(ref)
	if err == nil {
		o.d.remarkSubnets(&row)
	}
	return row, err
}

func (o ownNetworks) CreateNetwork(
	ctx context.Context, s overlay.NetworkSpec,
) (row overlay.NetworkRow, err error) {
	if err := s.ValidateNew(); err != nil {
		return row, err
	}
	defer func() { o.tellOwn(row, "created", err) }()
	if s.HasPluginDriver() {
		if _, err := o.d.core.drivers().Find(ctx, s.Driver, host.NetworkDriver); err != nil {
			return row, err
		}
	}
	o.d.membership.change.Lock()
	defer o.d.membership.change.Unlock()
	if m := o.d.membership.current(); m != nil {
		if id := m.names()[s.Name]; id != "" {
			return row, overlay.Errorf(overlay.Exists, "the cluster has a network %q already (%s); choose another name for this node's own", s.Name, id.Short())
		}
	} else if err := o.d.membership.openLone(); err != nil {
		return row, err
	}
	if s, err = o.d.fit(s); err != nil {
		return row, err
	}
	if row, err = o.d.core.own.Create(s); err != nil {
		return row, err
	}
	if !s.HasPluginDriver() {
		o.d.remark(&row)
		o.d.remarkSubnets(&row)
		return row, nil
	}
	if err = o.d.core.drivers().Create(ctx, o.d.ownNetwork(row.ID)); err != nil {
		err = errors.Join(err, o.d.core.own.Remove(string(row.ID)))
	}
	return row, err
}

// fit fits a network to the link of this host that it stands on, if it does.
func (d *Daemon) fit(s overlay.NetworkSpec) (overlay.NetworkSpec, error) {
	if !s.IsOnHostSegment() || s.Parent() == "" {
		return s, nil
	}
	links, err := d.core.kernel.Links()
	if err != nil {
		return s, host.WithKind(err)
	}
	return s.On(links)
}

// ownSubnet is one for a network that this node, in no cluster, is about to make for itself.
func (d *Daemon) ownSubnet(v4 bool, bits int, beside []netip.Prefix) (netip.Prefix, error) {
	d.membership.change.Lock()
	defer d.membership.change.Unlock()
	if d.membership.current() == nil {
		if err := d.membership.openLone(); err != nil {
			return netip.Prefix{}, err
		}
	}
	return d.core.own.Subnet(v4, bits, beside)
}

// ownNetwork is the definition of a network of this node's own.
func (d *Daemon) ownNetwork(id overlay.NetworkID) overlay.Network {
	return localnet.Facts{Networks: d.core.own}.Facts().Networks.At(id)
}

// UpdateNetwork changes a network. Subnets that it gets are fitted to its parent.
func (o ownNetworks) UpdateNetwork(
	_ context.Context, ref string, u overlay.NetworkUpdate,
) (row overlay.NetworkRow, err error) {
	if row, err = o.d.core.own.Row(ref); err != nil {
		return row, err
	}
	s := o.d.ownNetwork(row.ID).NetworkSpec
	had := len(s.Subnets)
	s.Subnets = slices.Concat(s.Subnets, u.Subnets)
	if len(u.Subnets) > 0 || len(u.Parents) > 0 {
		if s, err = o.d.fit(s.Moved(u.Parents)); err != nil {
			return row, err
		}
		u.Subnets = s.Subnets[had:]
	}
	row, err = o.d.core.own.Update(ref, u)
	if o.tellOwn(row, "updated", err); err == nil {
		o.d.remark(&row)
		o.d.remarkSubnets(&row)
	}
	return row, err
}

// RemoveNetwork removes a network. Its driver forgets it first, if that is another's.
func (o ownNetworks) RemoveNetwork(ctx context.Context, ref string) error {
	row, err := o.d.core.own.Row(ref)
	if err != nil {
		return err
	}
	n, empty := o.d.ownNetwork(row.ID), len(row.Endpoints) == 0
	if n.HasRemoteIPAM() && empty { // once the network is gone, nobody asks its IPAM driver again
		_, err := o.d.core.lender(n.IPAM.Driver)
		if err != nil && overlay.KindOf(err) != overlay.NotFound {
			return err
		}
	}
	if n.HasPluginDriver() && empty {
		if err := o.d.core.drivers().Remove(ctx, n); err != nil {
			return err
		}
	}
	err = o.d.core.own.Remove(string(row.ID))
	o.tellOwn(row, "removed", err)
	return err
}

// tellOwn tells what has happened to a network, unless it failed.
func (o ownNetworks) tellOwn(row overlay.NetworkRow, action string, err error) {
	if err == nil {
		o.d.core.log.Info("a network of this node's own was "+action, journal.Event(event.Event{
			Kind: event.Network, Action: action, ID: string(row.ID), Name: row.Name,
			Attributes: map[string]string{"driver": row.Driver},
		}))
	}
}

// names are those of the cluster's networks, as far as this node is told of them.
func (m *member) names() map[string]overlay.NetworkID {
	theirs := map[string]overlay.NetworkID{}
	for id, n := range m.facts().All() {
		theirs[n.Name] = id
	}
	return theirs
}

// has says whether a name, an ID or the beginning of one means a network of this node's own. What
// is a name in the cluster is no beginning of an ID.
func (o ownNetworks) has(ref string) bool {
	if o.d.core.own.Has(ref) {
		return true
	}
	if _, err := o.d.core.own.Row(ref); err != nil {
		return false
	}
	m := o.d.membership.current()
	return m == nil || m.names()[ref] == ""
}

// predefined makes the networks host and none when somebody asks for them, as Docker has them.
func (d *Daemon) predefined(ctx context.Context, name string) error {
	s := overlay.NetworkSpec{Name: name, Driver: name}
	if !s.HasNoLinks() || d.core.own.Has(name) {
		return nil
	}
	_, err := ownNetworks{d}.CreateNetwork(ctx, s)
	if overlay.KindOf(err) == overlay.Exists {
		return nil
	}
	return err
}

// Endpoints are those in this node's own networks.
func (o ownNetworks) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	if !o.d.core.own.Any() {
		return []overlay.Endpoint{}, nil
	}
	eps, err := o.d.endpoints(ctx)
	return slices.DeleteFunc(eps, func(e overlay.Endpoint) bool {
		return !o.d.core.own.Has(string(e.NetworkID))
	}), err
}

// endpoints are this node's, in any network.
func (d *Daemon) endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	a, err := d.membership.agent()
	if err != nil {
		return nil, err
	}
	return a.Endpoints(ctx)
}
