package main

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
)

const staleFlag = "stale"

// addStaleFlag adds --stale to commands that normally read from the managers.
func addStaleFlag(cmds ...*cobra.Command) {
	for _, cmd := range cmds {
		cmd.Flags().Bool(staleFlag, false,
			"read this node's cached state instead of asking a manager; may be outdated, and omits networks that the node does not participate in")
	}
}

// noteStale prints the age of the cached state.
func (c *cli) noteStale(cached overlay.Copy) {
	age := "last contact with a manager was " + cached.Age.Round(time.Second).String() + " ago"
	if cached.Age < 0 {
		age = "no contact with a manager since the daemon started"
	}
	c.note("showing this node's cached state at revision %d; %s", cached.Revision, age)
}
