package docker

import (
	"context"
	"maps"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// UnjoinedEndpoint is what the engine has said about an endpoint whose join it has not completed yet. The
// join does not repeat it, and may reach the next daemon.
type UnjoinedEndpoint struct {
	NetworkID string            `json:"networkID"` // the engine's
	IP        netip.Addr        `json:"ip,omitzero"`
	IP6       netip.Addr        `json:"ip6,omitzero"`
	MAC       overlay.MAC       `json:"mac,omitzero"`
	Prefix    string            `json:"prefix,omitempty"`
	Options   map[string]string `json:"options,omitempty"` // see IsEndpointOption
}

// saveUnjoined stores an endpoint until the engine has completed its join.
func (d *Driver) saveUnjoined(r createEndpointRequest, e endpoint) error {
	saved := UnjoinedEndpoint{
		NetworkID: r.NetworkID, IP: e.request.IP, IP6: e.request.IP6, MAC: e.request.MAC, Prefix: e.prefix,
		Options: e.options,
	}
	return d.noteState(func(s *State) { s.Unjoined[r.EndpointID] = saved })
}

// created returns an endpoint that the engine has created through this daemon or the previous one.
func (d *Driver) created(id string) (endpoint, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e, known := d.endpoints[id]; known {
		return e, nil
	}

	saved, known := d.state.Unjoined[id]
	if !known {
		return endpoint{}, overlay.Errorf(overlay.Unavailable,
			"endpoint %.12s is not known to heddle, which may have restarted; start the container again", id)
	}
	e := endpoint{prefix: saved.Prefix, options: saved.Options, isInherited: true}
	e.request = overlay.AttachRequest{Network: string(d.state.Networks[saved.NetworkID]), IP: saved.IP, IP6: saved.IP6, MAC: saved.MAC}
	err := plugin.SetOptions(&e.request, saved.Options, plugin.DriverOption)
	return e, err
}

// forgetUnjoined forgets the stored endpoints that match. That is saved with the next change, because a
// stale entry only holds back its address for a while. match runs with mu held.
func (d *Driver) forgetUnjoined(match func(id string) bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.state.Unjoined = maps.Clone(d.state.Unjoined)
	maps.DeleteFunc(d.state.Unjoined, func(id string, _ UnjoinedEndpoint) bool { return match(id) })
}

// noteJoined dates the join of an endpoint that this daemon has created.
func (d *Driver) noteJoined(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e, isOwn := d.endpoints[id]; isOwn {
		e.joined = time.Now()
		d.endpoints[id] = e
	}
}

// expireUnjoined forgets the previous daemon's endpoints once the engine has given up on them, and the
// joins that it has not confirmed, as for a Swarm task.
func (d *Driver) expireUnjoined() {
	d.forgetUnjoined(func(id string) bool {
		if e, isOwn := d.endpoints[id]; isOwn {
			return !e.joined.IsZero() && time.Since(e.joined) >= pendingTimeout
		}
		return time.Since(d.started) >= pendingTimeout
	})
}

// isPromised reports whether an unjoined endpoint has an address. The node's reservation of it does not
// survive a restart.
func (d *Driver) isPromised(network overlay.NetworkID, addr netip.Addr) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.state.Unjoined {
		if d.state.Networks[e.NetworkID] == network && (e.IP == addr || e.IP6 == addr) {
			return true
		}
	}
	return false
}

// WasInterrupted reports whether a join to one of the engine's networks has failed, or may have been in
// progress when the previous daemon ended.
func (d *Driver) WasInterrupted(networkID string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.interrupted[networkID]
}

type endpointHandler = func(context.Context, endpointRequest) (any, error)

// notingFailure returns a handler that maintains WasInterrupted, and tells the hooks of a failed join.
func (d *Driver) notingFailure(handler endpointHandler) endpointHandler {
	return func(ctx context.Context, r endpointRequest) (any, error) {
		reply, err := handler(ctx, r)
		if err != nil && !failureOf(err).IsTemporary() && !IsSwarmRequest(ctx) {
			e, _ := d.created(r.EndpointID) // without its options, it counts as changed if the record has any
			if isChanged := d.hooks.JoinFailed(ctx, d.joining(r), e.options); isChanged {
				err = changedError{err}
			}
		}

		d.mu.Lock()
		defer d.mu.Unlock()
		if err != nil && d.state.Networks[r.NetworkID] != "" {
			d.interrupted[r.NetworkID] = true
		}
		return reply, err
	}
}
