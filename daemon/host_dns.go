//go:build linux

package daemon

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// syncHostDNS applies the --dns option of the host's endpoint, and returns a warning if the network's
// names do not resolve on the host.
func (d *Daemon) syncHostDNS(ctx context.Context, e overlay.Endpoint) (warnings []string) {
	d.core.hostDNS.Sync(ctx)
	if !e.DNS {
		return nil
	}

	for _, result := range d.core.hostDNS.Check(ctx, d.core.upstreams) {
		if result.Link.Interface == e.Interface && result.Verdict != overlay.Good {
			warnings = append(warnings, result.Problem)
		}
	}
	return warnings
}

// awaitHostDNS restores the host's DNS settings after a boot, so that a unit that is ordered after the
// daemon can resolve names.
func (d *Daemon) awaitHostDNS(ctx context.Context) {
	if a, err := d.membership.agent(); err == nil {
		_, _ = a.Endpoints(ctx) // returns after the agent's first plan, which sets the links
		d.core.hostDNS.Sync(ctx)
	}
}
