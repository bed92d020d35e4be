package main

import (
	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// noteTwoManagers warns if the cluster now has exactly two managers. Quorum is then two, so the
// failure of either one blocks all changes.
func (c *cli) noteTwoManagers(cmd *cobra.Command) {
	rows, err := query(c, cmd, (*local.Client).Nodes)
	if err == nil {
		c.noteTwoManagersAmong(rows)
	}
}

func (c *cli) noteTwoManagersAmong(rows []overlay.NodeRow) {
	managers := 0
	for _, r := range rows {
		if r.Role == overlay.Manager {
			managers++
		}
	}
	if managers == 2 {
		c.note("warning: two managers are less reliable than one, because networks, services and nodes cannot be changed while either is down; add a third with `heddle node promote NODE` or `heddle token create manager`")
	}
}
