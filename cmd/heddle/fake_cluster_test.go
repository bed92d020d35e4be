package main

import (
	"context"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// partitionedDaemon is a fake daemon that cannot reach a manager.
type partitionedDaemon struct{ *fakeDaemon }

func (d partitionedDaemon) Cluster() calls.Cluster {
	return localOnlyCluster{d.fakeDaemon, calls.Client{
		Send: func(context.Context, string, string, []byte) (*http.Response, error) {
			return nil, overlay.Errorf(overlay.Unavailable,
				"no manager answers; `heddle status` lists them")
		},
	}}
}

// localOnlyCluster serves requests for local endpoints without a manager.
type localOnlyCluster struct {
	*fakeDaemon
	calls.Cluster
}

func (d localOnlyCluster) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	if !calls.ViewOf(ctx).Local {
		return d.Cluster.Endpoints(ctx)
	}
	return slices.DeleteFunc(slices.Clone(d.endpoints), func(e overlay.Endpoint) bool {
		return e.NodeName != "alpha"
	}), nil
}

// fakeCluster stands in for the managers.
type fakeCluster struct{ *fakeDaemon }

func (d fakeCluster) withLocalFields(r overlay.NetworkRow) overlay.NetworkRow {
	if r.Name == "blue" {
		r.Namespace, r.Bridge, r.Device = "heddle-b10000000000", "br0", "vxlan0"
	}
	return r
}

func (d fakeCluster) Networks(context.Context) ([]overlay.NetworkRow, error) {
	all := slices.Clone(d.networks)
	for i := range all {
		all[i] = d.withLocalFields(all[i])
	}
	return all, nil
}

func (d fakeCluster) Network(_ context.Context, ref string) (overlay.NetworkRow, error) {
	key := func(n overlay.NetworkRow) (id, name string) { return string(n.ID), n.Name }
	row, err := overlay.Find("network", ref, d.networks, key)
	return d.withLocalFields(row), err
}

func (d fakeCluster) RemoveNetwork(ctx context.Context, ref string) error {
	n, err := d.Network(ctx, ref)
	if err == nil && len(n.Endpoints) > 0 {
		err = overlay.Errorf(overlay.InUse,
			"network blue has 2 endpoints: alpha/web, beta/db; detach them first")
	}
	return err
}

func (d fakeCluster) UpdateNetwork(
	ctx context.Context, ref string, _ overlay.NetworkUpdate,
) (overlay.NetworkRow, error) {
	row, err := d.Network(ctx, ref)
	row.Notes = []string{"10.9.0.0/16 hides a route of node beta"}
	return row, err
}

func (d fakeCluster) CreateNetwork(
	_ context.Context, s overlay.NetworkSpec,
) (row overlay.NetworkRow, err error) {
	if s.Name == "blue" {
		return row, overlay.Errorf(overlay.Exists, "network blue already exists; choose another name")
	}
	notes := []string{"10.9.0.0/16 hides a route of node beta"}
	return overlay.NetworkRow{ID: id[overlay.NetworkID]("c3"), Name: s.Name, Notes: notes}, nil
}

func (d fakeCluster) Endpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	if calls.ViewOf(ctx).Local {
		return localOnlyCluster{d.fakeDaemon, nil}.Endpoints(ctx)
	}
	return d.endpoints, nil
}

func (d fakeCluster) UpdateCluster(
	_ context.Context, u overlay.ClusterUpdate,
) (overlay.Params, error) {
	pools := []netip.Prefix{netip.MustParsePrefix("10.64.0.0/11")}
	return overlay.Params{
		Pools: append(pools, u.AddPools...), Publishable: u.Publishable,
		RotateKeys: u.RotateKeys, RotateCA: u.RotateCA, ElectionTimeout: u.ElectionTimeout,
	}, nil
}

func (d fakeCluster) Nodes(context.Context) ([]overlay.NodeRow, error) { return d.nodes, nil }

func (d fakeCluster) UpdateNode(
	_ context.Context, ref string, u overlay.NodeUpdate,
) (overlay.NodeRow, error) {
	row, err := overlay.Find("node", ref, d.nodes, nodeKey)
	i := slices.IndexFunc(d.nodes, func(n overlay.NodeRow) bool { return n.ID == row.ID })
	if i >= 0 && u.Role != "" {
		row.Role = u.Role
		d.nodes[i].Role = u.Role
	}
	row.Availability, row.Labels = u.Availability, u.Labels
	return row, err
}

func (d fakeCluster) RemoveNode(_ context.Context, ref string, force bool) error {
	n, err := overlay.Find("node", ref, d.nodes, nodeKey)
	if err == nil && n.Status == "ready" && !force {
		err = overlay.Errorf(overlay.InUse,
			"node %s is up; run `heddle leave` on it, or use --force", n.Name)
	}
	return err
}

func (d fakeCluster) UnlockKey(context.Context) (calls.UnlockKey, error) {
	return calls.UnlockKey{Key: "HDLKEY-1-OLD"}, nil
}

func (d fakeCluster) ChangeUnlockKey(_ context.Context, r calls.LockRequest) (calls.UnlockKey, error) {
	if r.Open {
		return calls.UnlockKey{}, nil
	}
	return calls.UnlockKey{Key: "HDLKEY-1-NEW"}, nil
}

func (d fakeCluster) Keys(context.Context) ([]overlay.KeyRow, error) { return sampleKeys(), nil }

func sampleKeys() []overlay.KeyRow {
	made := epoch.Add(-time.Hour).Unix()
	return overlay.Params{}.Keys(overlay.KeyTimes{CA: made, Signing: made, Gossip: made})
}

// ReplaceKeys reports that the rotation is waiting for a node. Keys then reports it as finished.
func (d fakeCluster) ReplaceKeys(
	_ context.Context, c overlay.KeyChange,
) ([]overlay.KeyRow, error) {
	all := sampleKeys()
	for i := range all {
		if (all[i].Key == overlay.KeyCA) == c.CA {
			all[i].Replacing, all[i].Waits = true, []string{"beta"}
		}
	}
	return all, nil
}

func (d fakeCluster) Tokens(context.Context) ([]overlay.TokenRow, error) { return d.tokens, nil }

func (d fakeCluster) CreateToken(
	context.Context, overlay.TokenRequest,
) (overlay.TokenReply, error) {
	return overlay.TokenReply{
		Row: d.tokens[0], Token: freshToken, Join: "heddle join 192.0.2.1 --token " + freshToken,
	}, nil
}

func (d fakeCluster) RotateTokens(
	ctx context.Context, r overlay.TokenRequest,
) (overlay.TokenReply, error) {
	return d.CreateToken(ctx, r)
}

func (d fakeCluster) RevokeToken(_ context.Context, ref string) error {
	if ref != d.tokens[0].ID {
		return overlay.Errorf(overlay.NotFound,
			"token %q not found; run `heddle token ls` to list tokens", ref)
	}
	return nil
}
