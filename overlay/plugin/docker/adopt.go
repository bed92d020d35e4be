package docker

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// admit settles which heddle network a new Docker network stands for, before a container gets an
// address or an endpoint in it. mapped returns the current answer from the state.
func (d *Driver) admit(ctx context.Context, mapped func(State) overlay.NetworkID) error {
	unsettled := func() (overlay.NetworkID, bool) {
		d.mu.Lock()
		id := mapped(d.state)
		d.mu.Unlock()
		n, known := d.node.Network(id)
		return id, id != "" && (!known || IsUnnamed(n))
	}
	if _, is := unsettled(); !is || IsSwarmRequest(ctx) {
		return nil
	}

	// Containers start in parallel, and the first may change the mapping.
	d.admitMu.Lock()
	defer d.admitMu.Unlock()
	if id, is := unsettled(); is {
		return d.node.Admit(ctx, id)
	}
	return nil
}

func (d *Driver) admitAndCreateEndpoint(ctx context.Context, r createRequest) (any, error) {
	if err := d.admit(ctx, func(s State) overlay.NetworkID { return s.Networks[r.NetworkID] }); err != nil {
		return nil, err
	}
	return d.createEndpoint(ctx, r)
}

// Adopt maps a Docker network and its pools to an existing heddle network, and removes the
// duplicate that was created for it.
func (d *Driver) Adopt(ctx context.Context, dockerID string, existing overlay.NetworkID) error {
	duplicate, known := d.NetworkOf(dockerID)
	if !known {
		return overlay.Errorf(overlay.NotFound, "Docker network %.12s is not known to heddle; remove and recreate it", dockerID)
	}
	if duplicate == existing {
		return nil
	}
	if err := d.change(func(s *State) {
		s.Networks[dockerID] = existing
		s.Pending[dockerID] = PendingNetwork{Since: time.Now()} // for removeAbandoned, should the removal fail
		for ref, n := range s.Pools {
			if n == duplicate {
				s.Pools[ref] = existing
			}
		}
	}); err != nil {
		return err
	}

	if err := d.node.RemoveNetwork(ctx, duplicate); err != nil {
		d.log.Warn("failed to remove a duplicate network; will retry", "network", duplicate, "err", err)
		return nil
	}
	return d.change(func(s *State) { delete(s.Pending, dockerID) })
}

// NetworkOf returns the heddle network that a Docker network maps to.
func (d *Driver) NetworkOf(dockerID string) (overlay.NetworkID, bool) { return d.networkOf(dockerID) }
