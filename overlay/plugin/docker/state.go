package docker

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
)

// State is the driver's persistent state, mainly the mapping of Docker networks to heddle networks.
type State struct {
	V        int                          `json:"v"`
	Networks map[string]overlay.NetworkID `json:"networks"` // by Docker network ID
	// Former lists the IDs of the Docker networks that were removed, oldest first.
	Former []string `json:"former,omitempty"`
	// Pools is keyed by the first part of the engine's pool ID.
	Pools   map[string]overlay.NetworkID `json:"pools"`
	Pending map[string]PendingNetwork    `json:"making,omitempty"`
	// Static lists the static addresses that containers have requested, oldest first. The engine
	// requests them again each time a container starts.
	Static map[overlay.NetworkID][]netip.Addr `json:"named,omitempty"`
	// Released lists the addresses that containers have released, oldest first.
	Released []ReleasedAddress `json:"returned,omitempty"`
	// Connections has an entry for each network in which an existing container has settings.
	Connections []Connection `json:"connections,omitempty"`
	// Overrides has the changes that users have made to such settings, for containers of any runtime.
	Overrides overrides.List `json:"overrides,omitempty"`

	Unjoined    map[string]UnjoinedEndpoint `json:"unjoined,omitempty"`    // by Docker endpoint ID
	Memberships map[string]Membership       `json:"memberships,omitempty"` // by container ID
	Repetitions map[string]Repetition       `json:"repetitions,omitempty"` // by container ID
	Dropped     map[string]string           `json:"dropped,omitempty"`     // see Driver.Dropped
}

// Store persists the state on the node's disk.
type Store interface {
	// SaveDocker stores a state that survives the daemon, and after FlushDocker also a power cut.
	SaveDocker(State) error
	FlushDocker()
	LoadDocker() (State, error)
}

// updateState applies modify to a copy of the state, saves the copy, and makes it current.
func (d *Driver) updateState(modify func(*State)) error {
	defer d.store.FlushDocker() // without mu, so that other calls do not wait for the disk
	return d.noteState(modify)
}

// noteState is like updateState for a change that means nothing after a reboot. It does not wait for the disk.
func (d *Driver) noteState(modify func(*State)) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	next := State{
		V:        1,
		Networks: map[string]overlay.NetworkID{},
		Former:   d.state.Former,
		Pools:    map[string]overlay.NetworkID{},
		Pending:  map[string]PendingNetwork{},
		Static:   map[overlay.NetworkID][]netip.Addr{},
		Released: slices.Clone(d.state.Released),

		Connections: d.state.Connections,
		Overrides:   d.state.Overrides,
		Unjoined:    map[string]UnjoinedEndpoint{},
		Memberships: d.state.Memberships,
		Repetitions: d.state.Repetitions,
		Dropped:     map[string]string{},
	}
	maps.Copy(next.Networks, d.state.Networks)
	maps.Copy(next.Pools, d.state.Pools)
	maps.Copy(next.Pending, d.state.Pending)
	maps.Copy(next.Static, d.state.Static)
	maps.Copy(next.Unjoined, d.state.Unjoined)
	maps.Copy(next.Dropped, d.state.Dropped)
	modify(&next)

	if err := d.store.SaveDocker(next); err != nil {
		return fmt.Errorf("failed to save Docker network state: %w", err)
	}
	d.state = next
	return nil
}
