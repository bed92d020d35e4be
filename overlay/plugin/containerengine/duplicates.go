package containerengine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// adoptionWindow is how long a duplicate waits for a container to start on it, before it is
// replaced. A start during the replacement would fail, and Compose starts containers at once.
const adoptionWindow = 5 * time.Second

// Mapping is the driver's mapping of the engine's networks to heddle's.
type Mapping interface {
	// NetworkOf returns the heddle network that an engine network maps to.
	NetworkOf(engineID string) (overlay.NetworkID, bool)
	// IsFormerNetwork reports whether an ID is that of a removed engine network with heddle's driver.
	IsFormerNetwork(engineID string) bool
	// Adopt maps an engine network to an existing heddle network, and removes its duplicate.
	Adopt(ctx context.Context, engineID string, existing overlay.NetworkID) error
	// SupersedeNetwork removes a network in favor of another, which inherits its policy. It fails if
	// another host needs the network, or if any other setting would be lost.
	SupersedeNetwork(ctx context.Context, old, next overlay.NetworkID) error
}

// duplicates ensures that a duplicate is resolved in only one way: either a container's start maps
// it to the existing network, or networkLoop replaces it.
type duplicates struct {
	mu        sync.Mutex           // held throughout an adoption
	firstSeen map[string]time.Time // by engine ID
	replacing string               // the engine ID that networkLoop is removing
	// createdHere holds the networks that were created in this engine, even if it has since removed them.
	createdHere map[overlay.NetworkID]bool
}

// engineNetworks lists the engine's networks, with the driver's mapping.
func (f *Follower) engineNetworks(ctx context.Context) ([]Network, error) {
	networks, err := f.Client.Networks(ctx)
	for i := range networks {
		networks[i].mapsTo, _ = f.networks.NetworkOf(networks[i].ID)
	}
	return networks, err
}

// canAdopt reports whether containers on a duplicate can use the existing network instead. Docker's
// own IPAM driver assigns addresses without asking, so it needs the same subnets, and must not be
// assigning them on another host too.
func canAdopt(c Conflict, self overlay.NodeID, createdHere bool) bool {
	if c.Engine.IPAM.Driver == Driver {
		return true
	}

	for _, s := range c.New.Subnets {
		existing, _ := c.Existing.SubnetOf(s.Prefix.Addr())
		if existing.Prefix != s.Prefix || existing.Gateway != s.Gateway || existing.Range != s.Range {
			return false
		}
	}
	return createdHere || len(docker.OtherUsers(c.Existing.Labels, self)) == 0
}

// adopt maps a duplicate to the existing network, or returns the conflict if it cannot.
func (f *Follower) adopt(ctx context.Context, c Conflict) error {
	d := &f.duplicates
	d.mu.Lock()
	defer d.mu.Unlock()

	if id, _ := f.networks.NetworkOf(c.Engine.ID); id == c.Existing.ID {
		return nil // adopted since the engine was listed
	}

	self, _ := f.networks.Self()
	local, err := f.workloads.Endpoints(ctx)
	if err != nil {
		return err
	}

	inUse := slices.ContainsFunc(local, func(e overlay.Endpoint) bool { return e.NetworkID == c.New.ID })
	if inUse || d.replacing == c.Engine.ID || !canAdopt(c, self, d.createdHere[c.Existing.ID]) {
		return overlay.Errorf(overlay.Exists, "%w", c)
	}

	if _, err := f.updateExisting(ctx, c); err != nil {
		return err
	}
	f.log.Info("a network with this name and these settings already exists; using it", "network", c.Existing.Name)
	return f.networks.Adopt(ctx, c.Engine.ID, c.Existing.ID)
}

// replaceDuplicates adopts Compose's duplicates, and replaces the others unless a container is about to
// adopt them.
func (f *Follower) replaceDuplicates(
	ctx context.Context, cluster map[overlay.NetworkID]overlay.Network, engine []Network, conflicts []Conflict,
	report func(error),
) {
	f.duplicates.observe(cluster, engine, conflicts)
	for _, c := range conflicts {
		// Compose may create or start a container at any time, and fails if the network is gone just then.
		if c.Engine.Labels[composelabel.Project] != "" && c.Engine.IPAM.Driver == Driver {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			report(f.adopt(ctx, c))
			cancel()
		} else if f.beginReplacing(c) {
			report(f.replaceDuplicate(ctx, c))
			f.duplicates.endReplacing()
		}
	}
}

// observe notes new duplicates and the networks that the engine has created, and forgets old ones.
func (d *duplicates) observe(
	cluster map[overlay.NetworkID]overlay.Network, engine []Network, conflicts []Conflict,
) {
	d.mu.Lock()
	defer d.mu.Unlock()

	firstSeen := map[string]time.Time{}
	for _, c := range conflicts {
		seen, ok := d.firstSeen[c.Engine.ID]
		if !ok {
			seen = time.Now()
		}
		firstSeen[c.Engine.ID] = seen
	}
	d.firstSeen = firstSeen

	if d.createdHere == nil {
		d.createdHere = map[overlay.NetworkID]bool{}
	}
	maps.DeleteFunc(d.createdHere, func(id overlay.NetworkID, _ bool) bool { return cluster[id].ID == "" })
	for _, e := range engine {
		if id, exists := heddleNetwork(e, cluster); exists && !e.isMirror() {
			d.createdHere[id] = true
		}
	}
}

// beginReplacing reports whether a duplicate is to be replaced now, and if so prevents its adoption.
func (f *Follower) beginReplacing(c Conflict) bool {
	d := &f.duplicates
	d.mu.Lock()
	defer d.mu.Unlock()

	if id, _ := f.networks.NetworkOf(c.Engine.ID); id == c.Existing.ID {
		return false // adopted since the engine was listed
	}

	self, _ := f.networks.Self()
	wait := adoptionWindow - time.Since(d.firstSeen[c.Engine.ID])
	if wait > 0 && canAdopt(c, self, d.createdHere[c.Existing.ID]) {
		time.AfterFunc(wait, f.networkLoop.changed.Send)
		return false
	}
	d.replacing = c.Engine.ID
	return true
}

func (d *duplicates) endReplacing() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.replacing = ""
}

// replaceDuplicate replaces a duplicate with the existing network.
func (f *Follower) replaceDuplicate(ctx context.Context, c Conflict) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	f.log.Info("a network with this name and these settings already exists; using it", "network", c.Existing.Name)
	n, err := f.updateExisting(ctx, c)
	if err != nil {
		return err
	}

	if err := f.RemoveNetwork(ctx, c.Engine.ID); err != nil {
		return fmt.Errorf("failed to replace this host's duplicate of network %s: %w", n.Name, err)
	}
	return f.createMirror(ctx, n)
}

// updateExisting gives the existing network the mutable settings of its duplicate, and returns it
// with its new labels.
func (f *Follower) updateExisting(ctx context.Context, c Conflict) (n overlay.Network, err error) {
	n = c.Existing
	update, relabeled := relabel(n, c.Engine)
	relabeled = takeIgnoredOptions(&update, c.New, n) || relabeled
	if takesMulticast(c.New, n) {
		update.Multicast = overlay.MulticastChange(n.NetworkSpec, c.New.NetworkSpec)
	}

	if !relabeled && update.Multicast == (overlay.MulticastUpdate{}) {
		return n, nil
	}
	if n.Labels, err = f.networks.UpdateNetwork(ctx, n.ID, update); err != nil {
		return n, fmt.Errorf("failed to update network %s: %w", n.Name, err)
	}
	return n, nil
}
