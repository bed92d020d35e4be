package main

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/spelling"
	"github.com/heddle-net/heddle/overlay"
)

// serviceLookupTimeout bounds the wait for a manager, which an attach does not otherwise need.
const serviceLookupTimeout = 3 * time.Second

// warnUnknownService prints a warning if a new endpoint names a service that its network does not
// have. That is not an error, because the service may be created later.
func (c *cli) warnUnknownService(cmd *cobra.Command, e overlay.Endpoint) {
	ctx, cancel := context.WithTimeout(cmd.Context(), serviceLookupTimeout)
	defer cancel()

	// The node may not have received a new service yet, so ask a manager. If none answers, the
	// warning is based on the node's own state.
	var all []overlay.ServiceRow
	if client, err := c.target.daemon(ctx); err == nil {
		all, _ = client.Services(ctx)
	}

	var names []string
	for _, s := range all {
		if s.NetworkID == e.NetworkID {
			names = append(names, s.Name)
		}
	}
	if slices.Contains(names, e.Service) {
		return
	}

	if suggestion := spelling.Nearest(e.Service, names); suggestion != "" {
		c.note("warning: service %q does not exist in network %s; did you mean %q?",
			e.Service, e.NetworkName, suggestion)
		return
	}
	c.note("warning: service %q does not exist in network %s; check the name with `heddle service ls`, or create it with `heddle service create %[1]s --network %[2]s`",
		e.Service, e.NetworkName)
}
