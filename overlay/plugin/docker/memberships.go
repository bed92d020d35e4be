package docker

// Membership records all networks of a container that is in one of heddle's, so that a connection which
// a failed start has dropped can be made again.
type Membership struct {
	Networks map[string]EndpointConfig `json:"networks,omitempty"` // by the name or ID that the container has
	// Error is that of the container's last start, if Networks already takes it into account.
	Error string `json:"error,omitempty"`
}

// EndpointConfig is a container's configuration for one network, as in the engine's API.
type EndpointConfig struct {
	NetworkID  string            `json:",omitempty"` // empty before the first start
	MacAddress string            `json:",omitempty"` // only a static one
	IPAMConfig StaticAddresses   `json:",omitzero"`
	Aliases    []string          `json:",omitempty"`
	Links      []string          `json:",omitempty"`
	DriverOpts map[string]string `json:",omitempty"`
	GwPriority int               `json:",omitempty"`
}

// StaticAddresses are the addresses that a user has chosen for a container in a network.
type StaticAddresses struct {
	IPv4Address  string   `json:",omitempty"`
	IPv6Address  string   `json:",omitempty"`
	LinkLocalIPs []string `json:",omitempty"`
}

// Memberships returns the saved memberships, by container ID. The caller must not modify them.
func (d *Driver) Memberships() map[string]Membership {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state.Memberships
}

// SaveMemberships replaces the saved memberships.
func (d *Driver) SaveMemberships(all map[string]Membership) error {
	return d.updateState(func(s *State) { s.Memberships = all })
}

// Dropped returns the name of the network that a failed start has taken from a container, by container ID. The
// engine forgets that start's error at the next. The caller must not modify the map.
func (d *Driver) Dropped() map[string]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.state.Dropped
}

// SetDropped sets an entry of Dropped, or removes it if network is empty.
func (d *Driver) SetDropped(container, network string) error {
	return d.noteState(func(s *State) {
		if s.Dropped[container] = network; network == "" {
			delete(s.Dropped, container)
		}
	})
}
