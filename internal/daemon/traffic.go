//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay/traffic"
)

// trafficTime is how long other nodes are waited for that are asked what passes there.
const trafficTime = 2 * time.Second

// Traffic is what this node's workloads receive and send.
func (d *Daemon) Traffic(ctx context.Context) (traffic.Reading, error) {
	t, err := d.meter.Read(ctx)
	if m := d.membership.current(); m != nil {
		t.Node = m.cred.Identity().Node
	}
	return t, err
}
