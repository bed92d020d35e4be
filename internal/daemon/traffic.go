//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay/traffic"
)

// trafficTimeout is how long to wait for other nodes' traffic counters.
const trafficTimeout = 2 * time.Second

// Traffic returns the traffic of this node's workloads.
func (d *Daemon) Traffic(ctx context.Context) (traffic.Reading, error) {
	t, err := d.meter.Read(ctx)
	if m := d.membership.current(); m != nil {
		t.Node = m.cred.Identity().Node
	}
	return t, err
}
