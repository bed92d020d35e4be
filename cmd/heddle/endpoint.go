package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/naming"
)

var endpointColumns = []column[endpointRow]{
	idColumn("ID", func(e endpointRow) string { return string(e.ID) }),
	text("NAME", func(e endpointRow) string { return e.Name }),
	text("NODE", func(e endpointRow) string { return e.Node }),
	text("NETWORK", func(e endpointRow) string { return e.Network }),
	text("IPV4", func(e endpointRow) string { return cmp.Or(e.IPv4, "-") }),
	text("IPV6", func(e endpointRow) string { return cmp.Or(e.IPv6, "-") }),
	text("MAC", func(e endpointRow) string {
		if e.MAC.IsZero() { // heddle created no interface for it
			return "-"
		}
		return e.MAC.String()
	}),
	text("STATE", func(e endpointRow) string { return string(e.State) }),
	text("HEALTH", func(e endpointRow) string {
		state, _ := overlay.SplitHealth(e.Health)
		return cmp.Or(state, "-")
	}),
	text("PUBLISHED", func(e endpointRow) string { return formatPublished(e.Publish) }),
}

func endpointCmd(c *cli) *cobra.Command {
	ls := endpointLsCmd(c)
	inspect := inspectCmd(c, "ENDPOINT", "Show details of endpoints as JSON, by ID, NAME or NODE/NAME",
		c.findEndpoints)
	addStaleFlag(ls, inspect)
	return group("endpoint", "List, inspect, update and drain endpoints (workloads attached to networks)",
		ls, inspect, endpointUpdateCmd(c), endpointDrainCmd(c), endpointActivateCmd(c))
}

func endpointLsCmd(c *cli) *cobra.Command {
	type row = endpointRow
	var services serviceFilter
	var localOnly bool
	ls := list[row]{
		short:   "List endpoints",
		id:      func(r row) string { return string(r.ID) },
		columns: endpointColumns,
		optional: []column[row]{
			text("TAGS", func(r row) string { return strings.Join(r.Tags, ",") }),
			text("RATE IN", func(r row) string { return r.RateIn }),
			text("RATE OUT", func(r row) string { return r.RateOut }),
		},
		filters: map[string]matcher[row]{
			"id":      prefix(func(r row) string { return string(r.ID) }),
			"name":    substring(func(r row) string { return r.Name }),
			"driver":  exact(func(r row) string { return r.Driver }),
			"scope":   exact(func(r row) string { return r.Scope }),
			"label":   hasLabel(func(r row) map[string]string { return r.Labels }),
			"tag":     func(r row, v string) bool { return slices.Contains(r.Tags, v) },
			"network": nameOrID(func(r row) (id, name string) { return string(r.NetworkID), r.Network }),
			"node":    nameOrID(func(r row) (id, name string) { return string(r.NodeID), r.Node }),
			"service": func(r row, v string) bool {
				isEndpoint := func(b overlay.BackendRow) bool { return b.Endpoint == r.ID }
				return r.Service == v || services.anyBackend(v, isEndpoint)
			},
		},
		preload: map[string]func(context.Context, *local.Client) error{
			"service": func(ctx context.Context, cl *local.Client) error {
				if localOnly { // no manager is contacted, so backends selected by label are unknown
					return nil
				}
				return services.load(ctx, cl)
			},
		},
	}

	cmd := ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) {
		all, err := cl.Endpoints(ctx, localOnly)
		return endpointRows(all), err
	})
	cmd.Long = `List endpoints. An endpoint is one workload's attachment to one network.
Published ports and bandwidth limits are shown only on the endpoint's own node.`
	cmd.Flags().BoolVar(&localOnly, "local", false,
		"list only this node's endpoints; works without a manager")
	return cmd
}

// findEndpoints returns the endpoints that ref names. If they belong to several workloads, it also
// returns an error, or only warns if ref is the name of each.
func (c *cli) findEndpoints(ctx context.Context, cl *local.Client, ref string) ([]endpointRow, error) {
	all, err := cl.Endpoints(ctx, false)
	if err != nil && len(all) == 0 {
		return nil, err
	}
	listErr := err // the list may be incomplete
	if matches := naming.Match(all, ref); len(matches) > 0 {
		err := naming.CheckUnique(ref, matches)
		if err != nil && matches[0].Name == ref {
			c.note("warning: %v", err)
			err = nil
		}
		return endpointRows(matches), err
	}

	// This command changes nothing, so it accepts an ID prefix of any length.
	key := func(e endpointRow) (id, name string) { return string(e.ID), e.Name }
	found, err := overlay.Find("endpoint", ref, endpointRows(all), key)
	if err != nil {
		return nil, cmp.Or(listErr, err)
	}
	return []endpointRow{found}, nil
}
