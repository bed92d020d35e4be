package containerengine

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// When Compose recreates a network, it connects the existing containers again without their settings.
// This file records the settings, and restore.go puts them back. See docs/dev/decisions/0099.

// ConnectionStore keeps the settings of containers across restarts of the daemon.
type ConnectionStore interface {
	// Connections returns the saved connections, which must not be modified.
	Connections() []docker.Connection
	SaveConnections([]docker.Connection) error
}

// observation is a connection as the engine has it now.
type observation struct {
	docker.Connection
	hasStarted bool // the container has started since it was connected
}

// recordConnections brings the saved connections up to date, and reports the settings that are lost.
func (f *Follower) recordConnections(ctx context.Context, report func(error)) {
	containers, err := f.inventory.all(ctx)
	if err != nil {
		return // pollInventory reports it
	}
	networks, err := f.networksOfUnstarted(ctx, containers)
	if err != nil {
		return // syncNetworks reports it
	}
	f.recordMemberships(ctx, containers, networks, report)

	observed, ended := f.observeChanged(ctx, containers, networks), f.endedConnections(ctx)
	report(f.updateConnections(func(saved []docker.Connection) []docker.Connection {
		hasEnded := func(s docker.Connection) bool { return indexOfConnection(ended, s.Container, s.Network) >= 0 }
		return mergeConnections(slices.DeleteFunc(saved, hasEnded), observed)
	}))

	for _, c := range containers {
		for _, saved := range f.networks.Connections() {
			if saved.Container == c.ID && len(saved.Dropped.Others) > 0 {
				report(fmt.Errorf(
					"container %s lost settings that heddle cannot restore (%s) when network %s was recreated; recreate the container with `heddle rollout --force-recreate` if a rollout deployed it, or else with `docker compose up -d --force-recreate`",
					c.Name, strings.Join(saved.Dropped.Others, ", "), saved.Network))
			}
		}
	}
}

// updateConnections applies modify to a copy of the saved connections, and saves any change.
func (f *Follower) updateConnections(modify func([]docker.Connection) []docker.Connection) error {
	f.connectionsMu.Lock()
	defer f.connectionsMu.Unlock()

	saved := f.networks.Connections()
	next := modify(slices.Clone(saved))
	if slices.EqualFunc(saved, next, func(a, b docker.Connection) bool { return reflect.DeepEqual(a, b) }) {
		return nil
	}
	defer f.workloadLoop.changed.Send() // it registers the restored aliases
	return f.networks.SaveConnections(next)
}

// observeChanged returns the connections that differ from the saved ones. It inspects their containers
// again, because a stopped one is reconnected without an event.
func (f *Follower) observeChanged(ctx context.Context, containers []Container, before []Network) (observed []observation) {
	saved := f.networks.Connections()
	isNews := func(now observation) bool {
		i := indexOfConnection(saved, now.Container, now.Network)
		return i < 0 && !now.Configured.IsZero() || i >= 0 && !reflect.DeepEqual(saved[i], nextConnection(saved[i], now))
	}
	for _, c := range containers {
		if !c.isInspected || !slices.ContainsFunc(f.observe(c, before), isNews) {
			continue
		}
		if c, err := f.inventory.confirm(ctx, c.ID); err == nil {
			observed = append(observed, f.observe(c, before)...)
		}
	}
	if len(observed) == 0 {
		return nil
	}

	// If a network was recreated meanwhile, it is unknown which one a container was connected to. The
	// engine's events cause another pass.
	after, err := f.networksOfUnstarted(ctx, containers)
	if err != nil || !slices.EqualFunc(before, after, func(a, b Network) bool { return a.ID == b.ID }) {
		return nil
	}
	return observed
}

func hasUnstartedConnection(c Container) bool {
	return slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool { return a.NetworkID == "" })
}

// networksOfUnstarted returns the engine's networks with heddle's driver, sorted by ID, if any of the
// containers refers to a network only by name.
func (f *Follower) networksOfUnstarted(ctx context.Context, containers []Container) ([]Network, error) {
	if !slices.ContainsFunc(containers, hasUnstartedConnection) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	networks, err := f.Client.Networks(ctx)
	networks = slices.DeleteFunc(networks, func(n Network) bool { return n.Driver != Driver })
	slices.SortFunc(networks, func(a, b Network) int { return cmp.Compare(a.ID, b.ID) })
	return networks, err
}

// observe returns a container's connections to heddle's networks.
func (f *Follower) observe(c Container, networks []Network) (observed []observation) {
	for _, a := range c.Networks {
		if n := f.networkOfAttachment(a, networks); n.ID != "" {
			now := docker.Connection{Container: c.ID, Network: n.Name, NetworkID: n.ID, Configured: settingsOf(c, a)}
			observed = append(observed, observation{Connection: now, hasStarted: a.NetworkID != ""})
		}
	}
	return observed
}

// networkOfAttachment returns the ID and name of an attachment's network, if that has heddle's driver.
func (f *Follower) networkOfAttachment(a NetworkAttachment, networks []Network) Network {
	if _, known := f.networks.NetworkOf(a.NetworkID); known {
		return Network{ID: a.NetworkID, Name: a.Network}
	}
	if i := slices.IndexFunc(networks, a.refersTo); i >= 0 {
		return networks[i]
	}
	return Network{}
}

// settingsOf returns what the user has set in an attachment of an inspected container.
func settingsOf(c Container, a NetworkAttachment) (s docker.Settings) {
	s.Others = engineSettings(c, a)
	for key, value := range a.DriverOpts {
		if !docker.IsEndpointOption(key) {
			continue
		}
		if s.Options == nil {
			s.Options = map[string]string{}
		}
		s.Options[key] = value
	}

	// These names resolve without being aliases, and Compose or Docker adds them to every container.
	implied := []string{c.Name, c.Hostname, c.Labels[composelabel.Service], c.ID[:min(len(c.ID), shortID)]}
	for _, alias := range a.Aliases {
		if !slices.Contains(implied, alias) {
			s.Aliases = append(s.Aliases, alias)
		}
	}
	return s
}

// engineSettings names the settings of an attachment that take effect before the container joins.
func engineSettings(c Container, a NetworkAttachment) (names []string) {
	for key := range a.DriverOpts {
		if !docker.IsEndpointOption(key) && key != docker.OptionMAC {
			names = append(names, key)
		}
	}
	for _, addr := range append([]string{a.IPAMConfig.IPv4Address, a.IPAMConfig.IPv6Address}, a.IPAMConfig.LinkLocalIPs...) {
		if addr != "" {
			names = append(names, "address "+addr)
		}
	}
	if hasStaticMAC(c, a) {
		names = append(names, "MAC address")
	}
	if a.GwPriority != 0 {
		names = append(names, "gateway priority")
	}
	slices.Sort(names)
	return names
}

// hasStaticMAC reports whether the engine gives an attachment a MAC address that the user chose. It
// still shows the address in the container's configuration after it has stopped applying it.
func hasStaticMAC(c Container, a NetworkAttachment) bool {
	if a.DriverOpts[docker.OptionMAC] != "" {
		return true
	}
	isApplied := a.MacAddress == "" || strings.EqualFold(a.MacAddress, c.MAC)
	return c.MAC != "" && c.Mode == a.Network && isApplied
}

// endedConnections returns those of containers that were removed, or that run without the network. One
// that is stopped keeps them, because Compose disconnects it before it recreates the network.
func (f *Follower) endedConnections(ctx context.Context) (ended []docker.Connection) {
	for _, s := range f.networks.Connections() {
		c, exists := f.inventory.find(s.Container)
		_, isConnected := attachmentTo(c, Network{ID: s.NetworkID, Name: s.Network})
		if c.Running && !c.isStale && !isConnected || !exists && f.inventory.isRemoved(ctx, s.Container) {
			ended = append(ended, s)
		}
	}
	return ended
}

// attachmentTo returns a container's attachment to a network, or to an earlier one of the same name.
func attachmentTo(c Container, n Network) (NetworkAttachment, bool) {
	for _, a := range c.Networks {
		if a.Network == n.Name || a.refersTo(n) {
			return a, true
		}
	}
	return NetworkAttachment{}, false
}

// mergeConnections updates the saved connections with those observed, and omits any without settings.
func mergeConnections(saved []docker.Connection, observed []observation) []docker.Connection {
	for _, now := range observed {
		if i := indexOfConnection(saved, now.Container, now.Network); i >= 0 {
			saved[i] = nextConnection(saved[i], now)
		} else {
			saved = append(saved, now.Connection)
		}
	}
	return slices.DeleteFunc(saved, func(c docker.Connection) bool {
		return c.Configured.IsZero() && c.Dropped.IsZero()
	})
}

func indexOfConnection(all []docker.Connection, container, network string) int {
	return slices.IndexFunc(all, func(c docker.Connection) bool {
		return c.Container == container && c.Network == network
	})
}

// nextConnection returns what to save for a connection that has been observed again.
func nextConnection(saved docker.Connection, now observation) docker.Connection {
	isRecreated := saved.NetworkID != now.NetworkID
	switch {
	case len(now.Configured.Options) > 0: // explicit options replace everything
		return now.Connection
	case !now.hasStarted && isRecreated: // the old ID has to stay, so that the start restores the options
		return saved
	case !now.hasStarted: // the user has connected the container to the same network again
		return now.Connection
	}

	now.Dropped = settingsToRestore(saved, now.NetworkID)
	if isRecreated {
		now.Dropped = missingFrom(now.Configured, now.Dropped)
	}
	return now.Connection
}

// settingsToRestore returns the settings that a container needs if it is connected, without any, to
// the engine network with the given ID.
func settingsToRestore(saved docker.Connection, networkID string) docker.Settings {
	if saved.NetworkID == networkID {
		return saved.Dropped
	}

	all := missingFrom(saved.Configured, saved.Dropped)
	if len(saved.Configured.Options) > 0 {
		all.Options = saved.Configured.Options
	}
	all.Aliases = slices.Concat(saved.Configured.Aliases, all.Aliases)
	all.Others = slices.Concat(saved.Configured.Others, all.Others)
	return all
}

// missingFrom returns the earlier settings that the current ones do not replace.
func missingFrom(current, earlier docker.Settings) (missing docker.Settings) {
	if len(current.Options) == 0 {
		missing.Options = earlier.Options
	}
	if len(current.Aliases) == 0 {
		missing.Aliases = earlier.Aliases
	}
	for _, name := range earlier.Others {
		if !slices.Contains(current.Others, name) {
			missing.Others = append(missing.Others, name)
		}
	}
	return missing
}
