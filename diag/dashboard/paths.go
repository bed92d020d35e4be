package dashboard

import (
	"context"

	"github.com/heddle-net/heddle/overlay"
)

// paths returns this node's paths by peer.
func (d *daemon) paths(ctx context.Context) map[overlay.NodeID]overlay.PeerPath {
	status, _ := d.Status(ctx) // the paths are optional
	all := map[overlay.NodeID]overlay.PeerPath{}
	for _, p := range status.Peers {
		all[p.Node] = p.Path
	}
	return all
}
