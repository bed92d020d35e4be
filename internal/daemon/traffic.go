//go:build linux

package daemon

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// trafficTime is how long other nodes are waited for that are asked what passes there.
const trafficTime = 2 * time.Second

// ownEndpoints are those of this node, also while it is in no cluster.
func (d *Daemon) ownEndpoints(ctx context.Context) ([]overlay.Endpoint, error) {
	a, err := d.agent()
	if err != nil {
		return nil, err
	}
	return a.Endpoints(ctx)
}

// Traffic is what this node's workloads receive and send.
func (d *Daemon) Traffic(ctx context.Context) (traffic.Reading, error) {
	t, err := d.meter.Read(ctx)
	if m := d.current(); m != nil {
		t.Node = m.cred.Identity().Node
	}
	return t, err
}
