package main

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/mismatch"
)

const ifNotExistsFlag = "if-not-exists"

// addIfNotExists adds --if-not-exists to a command that creates an object, such as a "network".
func addIfNotExists(cmd *cobra.Command, object string) {
	cmd.Flags().Bool(ifNotExistsFlag, false,
		"succeed without a change if the "+object+" already exists with these settings")
}

func ifNotExists(cmd *cobra.Command) bool {
	on, _ := cmd.Flags().GetBool(ifNotExistsFlag) // the flag exists
	return on
}

// noteUnchanged prints the line by which scripts recognize that --if-not-exists has created nothing.
// Its beginning must not change, and --quiet does not suppress it.
func (c *cli) noteUnchanged(object string) { c.note("unchanged: %s already exists", object) }

// noteMember is noteUnchanged for init and join.
func (c *cli) noteMember(reply overlay.MemberReply) {
	c.noteUnchanged(string(reply.Role) + " node " + reply.Node.Short())
}

// creation describes how to create one object, and how to recognize it if it exists.
type creation[Row any] struct {
	object string // such as "network blue"
	remedy string // for an object that differs
	update string // a further remedy, if all differences can change in place
	create func(context.Context, *local.Client) (Row, error)
	// find returns the object and its differences from the request. The error is of kind NotFound if
	// it does not exist.
	find func(context.Context, *local.Client) (Row, mismatch.List, error)
}

// run creates the object or, with --if-not-exists, returns a matching one that exists. It looks
// first, so that a repeated command needs no permission to write and leaves no audit event.
func (cr creation[Row]) run(c *cli, cmd *cobra.Command) (row Row, created bool, err error) {
	if !ifNotExists(cmd) {
		row, err = callDaemon(c, cmd, cr.create)
		return row, err == nil, err
	}

	if row, err = cr.match(c, cmd); overlay.KindOf(err) != overlay.NotFound {
		return row, false, err
	}
	row, createErr := callDaemon(c, cmd, cr.create)
	if overlay.KindOf(createErr) != overlay.Exists {
		return row, createErr == nil, createErr
	}

	// Either another client has just created it, or it conflicts with another object.
	if row, err = cr.match(c, cmd); overlay.KindOf(err) == overlay.NotFound {
		err = createErr
	}
	return row, false, err
}

// match returns the existing object, or an error if it is missing or differs.
func (cr creation[Row]) match(c *cli, cmd *cobra.Command) (Row, error) {
	row, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (Row, error) {
		row, differences, err := cr.find(ctx, cl)
		if err != nil {
			return row, err
		}
		return row, differences.Err(cr.object, differences.Remedy(cr.update, cr.remedy))
	})
	if err == nil {
		c.noteUnchanged(cr.object)
	}
	return row, err
}

var errAbsent = overlay.Errorf(overlay.NotFound, "not found")

// firstMatch returns the first of the rows for which matches is true, or errAbsent.
func firstMatch[Row any](rows []Row, matches func(Row) bool) (row Row, err error) {
	if i := slices.IndexFunc(rows, matches); i >= 0 {
		return rows[i], nil
	}
	return row, errAbsent
}

func networkCreation(spec overlay.NetworkSpec) creation[overlay.NetworkRow] {
	return creation[overlay.NetworkRow]{
		object: "network " + spec.Name,
		update: "change it with `heddle network update`",
		remedy: "remove it with `heddle network rm " + spec.Name + "`",
		create: func(ctx context.Context, cl *local.Client) (overlay.NetworkRow, error) {
			return cl.CreateNetwork(ctx, spec)
		},
		find: func(ctx context.Context, cl *local.Client) (overlay.NetworkRow, mismatch.List, error) {
			row, err := networkNamed(ctx, cl, spec.Name, spec.Scope())
			if err != nil {
				return row, nil, err
			}
			want := spec
			want.Parents, err = parentsByNodeName(ctx, cl, spec.Parents)
			return row, mismatch.Network(row, want), err
		},
	}
}

// networkNamed returns the network with exactly this name. A node-local one needs no manager.
func networkNamed(ctx context.Context, cl *local.Client, name, scope string) (overlay.NetworkRow, error) {
	if scope == overlay.ScopeNode {
		all, err := cl.Networks(calls.WithView(ctx, calls.View{Own: true}))
		if err != nil {
			return overlay.NetworkRow{}, err
		}
		return firstMatch(all, func(n overlay.NetworkRow) bool { return n.Name == name })
	}

	// A name such as "db" may also be the prefix of one or several IDs.
	row, err := cl.Network(ctx, name)
	if overlay.KindOf(err) == overlay.Invalid || (err == nil && row.Name != name) {
		err = errAbsent
	}
	return row, err
}

// parentsByNodeName returns parents with the nodes' IDs and ID prefixes replaced by their names.
func parentsByNodeName(ctx context.Context, cl *local.Client, parents overlay.Parents) (overlay.Parents, error) {
	if len(parents) == 0 {
		return nil, nil
	}
	nodes, err := cl.Nodes(ctx)

	byName := overlay.Parents{}
	for ref, link := range parents {
		byName[nodeNameOf(ref, nodes)] = link
	}
	return byName, err
}

// nodeNameOf returns the name of the node that ref refers to, or ref if there is none.
func nodeNameOf(ref string, nodes []overlay.NodeRow) string {
	if node, err := overlay.Find("node", ref, nodes, nodeKey); err == nil {
		return node.Name
	}
	return ref
}

func serviceCreation(r overlay.ServiceRequest) creation[overlay.ServiceRow] {
	return creation[overlay.ServiceRow]{
		object: "service " + r.Name,
		update: "change it with `heddle service update`",
		remedy: "remove it with `heddle service rm`",
		create: func(ctx context.Context, cl *local.Client) (overlay.ServiceRow, error) {
			return cl.CreateService(ctx, r)
		},
		find: func(ctx context.Context, cl *local.Client) (overlay.ServiceRow, mismatch.List, error) {
			network, err := cl.Network(ctx, r.Network)
			if err != nil {
				return overlay.ServiceRow{}, nil, err
			}
			row, err := cl.Service(ctx, string(network.ID)+"/"+r.Name)
			return row, mismatch.Service(row, r.ServiceSpec), err
		},
	}
}

func floatingIPCreation(f overlay.FloatingAddress) creation[overlay.FloatingRow] {
	return creation[overlay.FloatingRow]{
		object: "floating IP " + f.Address.String(),
		remedy: "remove it with `heddle address rm " + f.Address.String() + "`",
		create: func(ctx context.Context, cl *local.Client) (overlay.FloatingRow, error) {
			return cl.CreateAddress(ctx, f)
		},
		find: func(ctx context.Context, cl *local.Client) (overlay.FloatingRow, mismatch.List, error) {
			row, err := findFloatingIP(ctx, cl, f.Address)
			return row, mismatch.FloatingIP(row, f), err
		},
	}
}

func egressIPCreation(r overlay.EgressIPRequest) creation[overlay.EgressIPRow] {
	return creation[overlay.EgressIPRow]{
		object: "egress IP " + r.Name,
		remedy: "remove it with `heddle egress rm " + r.Name + "`",
		create: func(ctx context.Context, cl *local.Client) (overlay.EgressIPRow, error) {
			return cl.CreateEgressIP(ctx, r)
		},
		find: func(ctx context.Context, cl *local.Client) (overlay.EgressIPRow, mismatch.List, error) {
			row, err := cl.EgressIP(ctx, r.Name)
			if err != nil {
				return row, nil, err
			}
			network, err := cl.Network(ctx, r.Network)
			if err != nil {
				return row, nil, err
			}
			nodes, err := cl.Nodes(ctx)

			want := r
			want.Network, want.Node = network.Name, nodeNameOf(r.Node, nodes)
			return row, mismatch.EgressIP(row, want), err
		},
	}
}

// deviceCreation adds a device with the given key, which r lacks if it was generated. The reply is
// empty for a device that exists.
func deviceCreation(r overlay.AttachRequest, key overlay.WireGuardKey, now time.Time) creation[overlay.AttachReply] {
	return creation[overlay.AttachReply]{
		object: "device " + r.Name,
		remedy: "remove it with `heddle device rm " + r.Name + "`",
		create: func(ctx context.Context, cl *local.Client) (overlay.AttachReply, error) {
			withKey := r
			withKey.Device.PublicKey = key
			return cl.Attach(ctx, withKey)
		},
		find: func(ctx context.Context, cl *local.Client) (none overlay.AttachReply, _ mismatch.List, _ error) {
			devices, err := fetchDevices(ctx, cl, true)
			if err != nil {
				return none, nil, err
			}
			device, err := firstMatch(devices, func(e overlay.Endpoint) bool { return e.Name == r.Name })
			if err != nil {
				return none, nil, err
			}

			want := r
			if isNameOrID(r.Network, string(device.NetworkID), device.NetworkName) {
				want.Network = device.NetworkName
			}
			return none, mismatch.Device(device, want, now), nil
		},
	}
}
