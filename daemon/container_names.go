//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/observed"
)

// listNamesTimeout leaves doctor the time to ask Docker's resolver if its API does not respond.
const listNamesTimeout = 3 * time.Second

// SetEngineNetworks records what Docker reports about the containers behind endpoints.
func (n dockerNode) SetEngineNetworks(ctx context.Context, reported map[overlay.EndpointID]observed.Engine) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.SetEngineNetworks(ctx, reported)
}

// RenameContainer passes a container's name on to the endpoints that were attached manually.
func (n dockerNode) RenameContainer(ctx context.Context, container overlay.ContainerRef, name string) error {
	a, err := n.d.membership.agent()
	if err != nil {
		return err
	}
	return a.RenameContainer(ctx, container, name)
}

// nameConflicts returns the ambiguous names, each with the local containers that it affects.
func (d *Daemon) nameConflicts(ctx context.Context) map[zone.Conflict][]string {
	return d.core.resolver.Conflicts(ctx, func() zone.BridgeNames {
		ctx, cancel := context.WithTimeout(ctx, listNamesTimeout)
		defer cancel()

		for _, engine := range d.engines {
			if engine.Socket == d.core.cfg.DockerSocket {
				return engine.NamesByNetwork(ctx)
			}
		}
		return nil
	})
}
