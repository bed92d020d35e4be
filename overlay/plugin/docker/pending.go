package docker

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
)

// pendingTimeout is how long a network may stay pending. If the daemon dies during a request, the
// engine retries for 30 seconds.
const pendingTimeout = time.Minute

// PendingNetwork is a network whose creation was requested, with an outcome that is not known yet.
type PendingNetwork struct {
	Since time.Time `json:"since"`
	Pools []string  `json:"pools,omitempty"` // keys for State.Pools
}

// findCreated returns the heddle network that was created for a Docker network, or "".
func (d *Driver) findCreated(ctx context.Context, dockerID string) (overlay.NetworkID, error) {
	networks, err := d.node.FetchNetworks(ctx)
	for id, n := range networks {
		if n.Labels[LabelNetwork] == dockerID {
			return id, nil
		}
	}
	return "", err
}

// resumeCreate completes an interrupted network creation when the engine retries it.
func (d *Driver) resumeCreate(
	ctx context.Context, dockerID string, pending PendingNetwork,
) (id overlay.NetworkID, err error) {
	if id, err = d.findCreated(ctx, dockerID); err != nil || id == "" {
		return "", err
	}
	return id, d.saveMapping(dockerID, id, pending.Pools)
}

// saveMapping records the heddle network that a Docker network and its pools map to.
func (d *Driver) saveMapping(dockerID string, id overlay.NetworkID, pools []string) error {
	return d.updateState(func(s *State) {
		delete(s.Pending, dockerID)
		s.Networks[dockerID] = id
		for _, ref := range pools {
			s.Pools[ref] = id
			delete(d.pools, ref)
		}
	})
}

// RunCleanup runs until ctx is done. It removes networks whose creation was never confirmed to the
// engine. It also updates the reserved ports when endpoints change without a call from the engine,
// such as after a restart.
func (d *Driver) RunCleanup(ctx context.Context) {
	for retry := time.Second; ; retry = min(2*retry, pendingTimeout) {
		wait := pendingTimeout
		if !d.reservePorts(ctx) {
			wait = retry
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
			d.removeAbandoned(ctx)
			d.expireUnjoined()
		}
	}
}

// removeAbandoned removes the networks that have been pending for longer than pendingTimeout.
func (d *Driver) removeAbandoned(ctx context.Context) {
	d.mu.Lock()
	pending := d.state.Pending // safe to read unlocked, because updateState copies the map
	d.mu.Unlock()

	for dockerID, network := range pending {
		if time.Since(network.Since).Abs() < pendingTimeout {
			continue
		}

		id, err := d.findCreated(ctx, dockerID)
		if err == nil && id != "" {
			d.log.Info("removing a network whose creation was never confirmed to Docker", "network", id)
			err = d.node.RemoveNetwork(ctx, id)
		}
		if err == nil || overlay.KindOf(err) == overlay.NotFound {
			err = d.updateState(func(s *State) { delete(s.Pending, dockerID) })
		}
		if err != nil {
			lasting.Warn(d.log, pendingTimeout, "failed to remove an abandoned network; will retry", "docker", dockerID, "err", err)
		}
	}
}
