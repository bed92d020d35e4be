package main

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// policyRow is a row of `heddle policy ls`.
type policyRow struct {
	NetworkID overlay.NetworkID
	Network   string
	Scope     string // of the network
	Mode      overlay.PolicyMode
	Rules     int
}

func policyLsCmd(c *cli) *cobra.Command {
	type row = policyRow
	ls := list[row]{
		short: "List the networks that have a policy",
		id:    func(r row) string { return string(r.NetworkID) },
		columns: []column[row]{
			idColumn("NETWORK ID", func(r row) string { return string(r.NetworkID) }),
			text("NETWORK", func(r row) string { return r.Network }),
			text("SCOPE", func(r row) string { return r.Scope }),
			text("MODE", func(r row) string { return string(r.Mode) }),
			text("RULES", func(r row) string { return strconv.Itoa(r.Rules) }),
		},
		filters: map[string]matcher[row]{
			"network": nameOrID(func(r row) (id, name string) { return string(r.NetworkID), r.Network }),
			"scope":   exact(func(r row) string { return r.Scope }),
			"mode":    exact(func(r row) string { return string(r.Mode) }),
		},
	}

	cmd := ls.command(c, func(ctx context.Context, cl *local.Client) ([]row, error) {
		networks, err := cl.Networks(ctx)
		rows := []row{}
		for _, n := range networks {
			if n.Policy.Mode != "" {
				rows = append(rows, row{NetworkID: n.ID, Network: n.Name, Scope: n.Scope, Mode: n.Policy.Mode, Rules: n.Policy.Rules})
			}
		}
		return rows, err
	})
	addStaleFlag(cmd)
	return cmd
}
