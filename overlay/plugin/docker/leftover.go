package docker

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// forsaken is how long a network may be in the making. The engine asks again for half a minute
// where a daemon died amid an answer.
const forsaken = time.Minute

// Making is a network that is asked for, while nobody knows yet whether it is made.
type Making struct {
	Since time.Time `json:"since"`
	Pools []string  `json:"pools,omitempty"` // what the engine calls its subnets
}

// madeFor is the network that was made for one of Docker's, or "".
func (d *Driver) madeFor(ctx context.Context, docker string) (overlay.NetworkID, error) {
	all, err := d.node.AskNetworks(ctx)
	for id, n := range all {
		if n.Labels[LabelNetwork] == docker {
			return id, nil
		}
	}
	return "", err
}

// finish goes on with a network that the engine asks for again.
func (d *Driver) finish(
	ctx context.Context, docker string, m Making,
) (id overlay.NetworkID, err error) {
	if id, err = d.madeFor(ctx, docker); err != nil || id == "" {
		return "", err
	}
	return id, d.made(docker, id, m.Pools)
}

// made notes which network one of Docker's is.
func (d *Driver) made(docker string, id overlay.NetworkID, pools []string) error {
	return d.change(func(s *State) {
		delete(s.Making, docker)
		s.Networks[docker] = id
		for _, ref := range pools {
			s.Pools[ref] = id
			delete(d.pools, ref)
		}
	})
}

// Tidy runs until ctx ends. It removes networks whose creation the engine never heard of, and keeps
// the held ports current when endpoints change without a call from the engine, as after a restart.
func (d *Driver) Tidy(ctx context.Context) {
	for retry := time.Second; ; retry = min(2*retry, forsaken) {
		wait := forsaken
		if !d.holdPorts(ctx) {
			wait = retry
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
			d.removeForsaken(ctx)
		}
	}
}

func (d *Driver) removeForsaken(ctx context.Context) {
	d.mu.Lock()
	making := d.state.Making // nobody changes what a state has
	d.mu.Unlock()
	for docker, m := range making {
		if time.Since(m.Since) < forsaken {
			continue
		}
		id, err := d.madeFor(ctx, docker)
		if err == nil && id != "" {
			d.log.Info("the engine has not heard that a network was made; it is removed",
				"network", id)
			err = d.node.RemoveNetwork(ctx, id)
		}
		if err == nil || overlay.KindOf(err) == overlay.NotFound {
			err = d.change(func(s *State) { delete(s.Making, docker) })
		}
		if err != nil {
			d.log.Warn("remove what is left of a network; trying again", "docker", docker,
				"err", err)
		}
	}
}
