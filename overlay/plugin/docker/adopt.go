package docker

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// admit settles which heddle network a new Docker network maps to, before a container gets an
// address or an endpoint in it. lookup reads the current mapping from the state.
func (d *Driver) admit(ctx context.Context, lookup func(State) overlay.NetworkID) error {
	if _, needed := d.needsAdmission(lookup); !needed || IsSwarmRequest(ctx) {
		return nil
	}

	// Containers start in parallel, and the first may change the mapping.
	d.admitMu.Lock()
	defer d.admitMu.Unlock()
	id, needed := d.needsAdmission(lookup)
	if !needed {
		return nil
	}
	err := d.hooks.Admit(ctx, id)
	if _, needed := d.needsAdmission(lookup); !needed { // the engine's follower may have been faster
		return nil
	}
	return err
}

// needsAdmission returns the network that lookup finds, and reports whether that mapping may still
// change.
func (d *Driver) needsAdmission(lookup func(State) overlay.NetworkID) (overlay.NetworkID, bool) {
	d.mu.Lock()
	id := lookup(d.state)
	d.mu.Unlock()

	n, known := d.node.Network(id)
	return id, id != "" && (!known || IsUnnamed(n))
}

func (d *Driver) admitAndCreateEndpoint(ctx context.Context, r createEndpointRequest) (any, error) {
	lookup := func(s State) overlay.NetworkID { return s.Networks[r.NetworkID] }
	if err := d.admit(ctx, lookup); err != nil {
		return nil, err
	}
	return d.createEndpoint(ctx, r)
}

// Adopt maps a Docker network and its pools to an existing heddle network, and removes the
// duplicate that was created for it.
func (d *Driver) Adopt(ctx context.Context, dockerID string, existing overlay.NetworkID) error {
	duplicate, known := d.NetworkOf(dockerID)
	if !known {
		return overlay.Errorf(overlay.NotFound,
			"Docker network %.12s is not known to heddle; remove and recreate it", dockerID)
	}
	if duplicate == existing {
		return nil
	}

	err := d.updateState(func(s *State) {
		s.Networks[dockerID] = existing
		// If the removal below fails, removeAbandoned retries it.
		s.Pending[dockerID] = PendingNetwork{Since: time.Now()}
		for ref, n := range s.Pools {
			if n == duplicate {
				s.Pools[ref] = existing
			}
		}
	})
	if err != nil {
		return err
	}

	if err := d.node.RemoveNetwork(ctx, duplicate); err != nil {
		d.log.Warn("failed to remove a duplicate network; will retry", "network", duplicate, "err", err)
		return nil
	}
	return d.updateState(func(s *State) { delete(s.Pending, dockerID) })
}
