//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay/dns/zone"
)

// listNamesTimeout leaves doctor the time to ask Docker's resolver if its API does not respond.
const listNamesTimeout = 3 * time.Second

// nameConflicts returns the ambiguous names, each with the local containers that it affects.
func (d *Daemon) nameConflicts(ctx context.Context) map[zone.Conflict][]string {
	return d.core.resolver.Conflicts(ctx, func() zone.BridgeNames {
		ctx, cancel := context.WithTimeout(ctx, listNamesTimeout)
		defer cancel()
		return d.engines.DockerNames(ctx)
	})
}
