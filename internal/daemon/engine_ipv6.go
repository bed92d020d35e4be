//go:build linux

package daemon

import (
	"context"
	"fmt"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

// undoIPv6Default lets a container of Docker before 26 use a dual-stack network that it is about to
// be attached to. A failure is only logged: IPv4 still works, and the attach reports a container
// that has exited.
func (d *Daemon) undoIPv6Default(ctx context.Context, c overlay.ContainerRef, pid int) {
	for _, f := range d.engines {
		if f.Socket != c.Engine {
			continue
		}
		disabled, err := f.DisablesIPv6ByDefault(ctx, c.ID)
		if disabled {
			err = d.core.kernel.EnableIPv6ByDefault(datapath.NS{Path: fmt.Sprintf("/proc/%d/ns/net", pid)})
		}
		if err != nil && ctx.Err() == nil {
			d.core.log.Warn("failed to enable IPv6 in a container", "container", c.ID, "err", err)
		}
	}
}
