package containerengine

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// If a join fails, Docker 29 disconnects the container from that network, and forgets its settings there.
// This file records every connection, and makes it again if heddle was the cause. See docs/dev/decisions/0122.

// MembershipStore keeps the networks of containers across restarts of the daemon.
type MembershipStore interface {
	// Memberships returns the saved memberships by container ID, which must not be modified.
	Memberships() map[string]docker.Membership
	SaveMemberships(map[string]docker.Membership) error
	// WasInterrupted reports whether a join to an engine network has failed, or may have.
	WasInterrupted(engineID string) bool
	// Dropped returns the networks that failed starts have taken, by container ID. It must not be modified.
	Dropped() map[string]string
	SetDropped(container, network string) error
}

// recordMemberships saves the networks of the containers that are in one of heddle's.
func (f *Follower) recordMemberships(ctx context.Context, containers []Container, networks []Network, report func(error)) {
	saved, next := f.networks.Memberships(), map[string]docker.Membership{}
	for id, m := range saved {
		if _, exists := f.inventory.find(id); exists || !f.inventory.isRemoved(ctx, id) {
			next[id] = m
		}
	}

	isHeddles := func(a NetworkAttachment) bool { return f.networkOfAttachment(a, networks).ID != "" }
	for _, c := range containers {
		if f.hasLostNetwork(c) {
			var err error
			c, err = f.reconnectDropped(ctx, c, saved[c.ID])
			report(err)
		}
		switch {
		case !c.isInspected:
		case slices.ContainsFunc(c.Networks, isHeddles), docker.FailedInJoin(c.Error) && saved[c.ID].Error == c.Error:
			next[c.ID] = membershipOf(c, saved[c.ID])
		default:
			delete(next, c.ID)
		}
	}

	if !maps.EqualFunc(saved, next, isSameMembership) {
		report(f.networks.SaveMemberships(next))
		f.restartLoop.changed.Send()
	}
	f.forgetReconnected(ctx, report)
}

// isSameMembership compares the stored forms, in which an empty list is a missing one.
func isSameMembership(a, b docker.Membership) bool {
	first, _ := json.Marshal(a)
	second, _ := json.Marshal(b)
	return bytes.Equal(first, second)
}

// membershipOf returns the record for an inspected container.
func membershipOf(c Container, previous docker.Membership) docker.Membership {
	m := docker.Membership{Networks: map[string]docker.EndpointConfig{}, Error: causeOf(c.Error, previous)}
	for _, a := range c.Networks {
		config, earlierMAC := configOf(c, a), previous.Networks[a.Network].MacAddress
		config.NetworkID = a.NetworkID
		if config.MacAddress == "" && a.NetworkID != "" && (a.MacAddress == "" || a.MacAddress == earlierMAC) {
			config.MacAddress = earlierMAC
		}
		m.Networks[a.Network] = config
	}
	return m
}

// causeOf returns why a container is down, given the error of its last start. If the daemon ends during its
// own attempt, Docker cancels that, and the earlier cause still holds.
func causeOf(failure string, m docker.Membership) string {
	if docker.FailureIn(failure) == docker.OtherFailure && strings.Contains(failure, "context canceled") && m.Error != "" {
		return m.Error
	}
	return failure
}

// hasLostNetwork reports whether a container's last start has cost it a network that it has not got back.
func (f *Follower) hasLostNetwork(c Container) bool {
	isOwn := f.classify(c, c.Error) != docker.OtherFailure && docker.FailedInJoin(c.Error)
	return isOwn && !c.Running && f.dropsNetworks.Load() && f.networks.Memberships()[c.ID].Error != c.Error
}

// missingNetworks returns the sorted names of the recorded networks that a container is not in.
func missingNetworks(c Container, m docker.Membership) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m.Networks)), c.isIn)
}

func (c Container) isIn(network string) bool {
	return slices.ContainsFunc(c.Networks, func(a NetworkAttachment) bool {
		return a.Network == network || len(network) >= shortID && strings.HasPrefix(a.NetworkID, network)
	})
}

// droppedNetwork returns the network that a failed join has taken from a container, or "" for none. That
// is at most one. The user has disconnected any other, which has no event while the container is stopped.
func droppedNetwork(c Container, m docker.Membership, wasInterrupted func(engineID string) bool) (name string, isKnown bool) {
	missing := missingNetworks(c, m)
	if len(missing) == 0 { // unless the engine has kept the network, it was connected too recently
		isKept := func(a NetworkAttachment) bool { return wasInterrupted(a.NetworkID) }
		return "", len(m.Networks) > 0 && slices.ContainsFunc(c.Networks, isKept)
	}

	if len(missing) > 1 {
		missing = slices.DeleteFunc(missing, func(name string) bool { return !wasInterrupted(m.Networks[name].NetworkID) })
	}
	if len(missing) != 1 {
		return "", false
	}
	return missing[0], true
}

// reconnectDropped returns a container after it has got its network back, or else the zero value.
func (f *Follower) reconnectDropped(ctx context.Context, c Container, m docker.Membership) (Container, error) {
	name, isKnown := droppedNetwork(c, m, f.networks.WasInterrupted)
	if noted := f.networks.Dropped()[c.ID]; noted != "" && c.isIn(noted) && len(missingNetworks(c, m)) == 0 && !c.isStale {
		return c, nil // the previous daemon may have ended before it recorded its reconnection
	}
	lost := name
	if !isKnown && len(c.Networks) == 0 { // Docker keeps the name of its first network
		lost = c.Mode
	}
	if lost != "" && f.networks.Dropped()[c.ID] == "" && !c.isStale { // JoinFailed has not seen it, as at boot
		_ = f.networks.SetDropped(c.ID, lost) // it fails only at shutdown
	}
	if !isKnown || c.isStale || !docker.MayReconnect(c.Error) {
		return Container{}, nil
	}
	if name == "" {
		return c, nil
	}
	// A user's connection has no event, and would be overwritten.
	if now, err := f.inventory.confirm(ctx, c.ID); err != nil || now.Error != c.Error || now.isIn(name) {
		return Container{}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	n, err := f.Network(ctx, name)
	if err == nil {
		config := m.Networks[name]
		config.NetworkID = n.ID // without it, restore would take this for the user's connection
		err = f.connect(ctx, c.ID, n, config)
	}
	if err != nil {
		return Container{}, fmt.Errorf(
			"failed to reconnect container %s to network %s, which a failed start has taken from it: %w; recreate the container", c.Name, name, err)
	}
	f.log.Info("reconnected a container to a network that a failed start had taken from it", "container", c.Name, "network", name)

	if now, err := f.inventory.confirm(ctx, c.ID); err == nil && now.Error == c.Error {
		return now, nil
	}
	return Container{}, nil // someone is starting it
}
