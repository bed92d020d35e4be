// Package overrides keeps the changes of `heddle endpoint update` for as long as a container exists. A
// runtime creates a new endpoint at each start, with the options of the container's configuration. See
// docs/dev/decisions/0104-updates-last-as-long-as-the-container.md.
package overrides

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

const (
	// maxRemoved limits the removed tags of one override.
	maxRemoved = 4 * overlay.MaxTags
	// maxUntracked limits the overrides of stopped containers whose removal no engine would report.
	maxUntracked = 1024
)

// Container identifies the container of an override.
type Container struct {
	// ID is empty if Docker was not responding. Endpoint or Name then selects the container when it does.
	ID       string `json:"id,omitempty"`
	Endpoint string `json:"endpoint,omitempty"` // Docker's ID
	Name     string `json:"name"`               // of the workload
	// Engine is the socket of the engine that has the container, or empty if none has listed it.
	Engine string `json:"engine,omitempty"`
}

func (c Container) is(other Container) bool {
	return c.ID == other.ID && (c.ID != "" || c.Endpoint == other.Endpoint)
}

// Network identifies the network of an override.
type Network struct {
	ID   overlay.NetworkID `json:"id"`
	Name string            `json:"name"`
}

// Is reports whether two networks are the same, or one was recreated as the other.
func (n Network) Is(other Network) bool { return n.ID == other.ID || n.Name == other.Name }

// Override is what a user has changed for a container in a network.
type Override struct {
	Container Container `json:"container"`
	Network   Network   `json:"network"`
	Change
}

// Change holds the latest update of each tag and limit.
type Change struct {
	Add       []string                `json:"add,omitempty"`
	Remove    []string                `json:"remove,omitempty"`
	Bandwidth overlay.BandwidthUpdate `json:"bandwidth,omitzero"`
}

// Between returns the change from one set of tags to another.
func Between(before, after []string) Change {
	return Change{Add: without(after, before), Remove: without(before, after)}
}

// Apply changes the tags and limits of a request.
func (c Change) Apply(r *overlay.AttachRequest) {
	r.Tags = overlay.TagRequest{Add: c.Add, Remove: c.Remove}.Apply(r.Tags)
	r.Bandwidth.In = cmp.Or(c.Bandwidth.In, r.Bandwidth.In)
	r.Bandwidth.Out = cmp.Or(c.Bandwidth.Out, r.Bandwidth.Out)
}

// Effect returns what Apply would change, as flags of `heddle endpoint update`, or "".
func (c Change) Effect(r overlay.AttachRequest) string {
	var flags []string
	for _, tag := range without(c.Add, r.Tags) {
		flags = append(flags, "--tag-add "+tag)
	}
	for _, tag := range c.Remove {
		if slices.Contains(r.Tags, tag) {
			flags = append(flags, "--tag-rm "+tag)
		}
	}

	before := r.Bandwidth.Apply(overlay.Bandwidth{})
	after := c.Bandwidth.Apply(before)
	if after.In != before.In {
		flags = append(flags, "--rate-in "+after.In.Rate.String())
	}
	if after.Out != before.Out {
		flags = append(flags, "--rate-out "+after.Out.Rate.String())
	}
	return strings.Join(flags, " ")
}

// Except returns the change without the parts that contradict the options of a request.
func (c Change) Except(r overlay.AttachRequest) Change {
	c.Remove = without(c.Remove, r.Tags)
	if r.Bandwidth.In != nil {
		c.Bandwidth.In = nil
	}
	if r.Bandwidth.Out != nil {
		c.Bandwidth.Out = nil
	}
	return c
}

// then returns the change that is c followed by next. current is the endpoint's tags between the two.
func (c Change) then(next Change, current []string) Change {
	// The limit must not drop a tag that the runtime would assign again, so those come first.
	unassigned := without(next.Remove, without(current, c.Add))
	assigned := without(next.Remove, unassigned)
	var removed []string
	for _, tag := range slices.Concat(assigned, c.Remove, unassigned) {
		if len(removed) < maxRemoved && !slices.Contains(removed, tag) && !slices.Contains(next.Add, tag) {
			removed = append(removed, tag)
		}
	}

	r := overlay.AttachRequest{Tags: c.Add, Bandwidth: c.Bandwidth}
	next.Apply(&r)
	return Change{Add: r.Tags, Remove: removed, Bandwidth: r.Bandwidth}
}

func without(tags, others []string) []string {
	return slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return slices.Contains(others, tag) })
}

// List is a node's overrides, least recently changed first. Its methods do not modify it.
type List []Override

func (l List) index(c Container, n Network) int {
	return slices.IndexFunc(l, func(o Override) bool { return o.Container.is(c) && o.Network.Is(n) })
}

// Find returns the change for the container with an ID.
func (l List) Find(container string, n Network) (_ Change, found bool) {
	if i := l.index(Container{ID: container}, n); i >= 0 {
		return l[i].Change, true
	}
	return Change{}, false
}

// With returns the list after an update of an endpoint that had the given tags.
func (l List) With(o Override, tags []string) List {
	l = slices.Clone(l)
	var earlier Override
	if i := l.index(o.Container, o.Network); i >= 0 {
		earlier = l[i]
		l = slices.Delete(l, i, i+1)
	}

	o.Change = earlier.then(o.Change, tags)
	o.Container.Engine = cmp.Or(o.Container.Engine, earlier.Container.Engine)
	return append(l, o)
}

// Except returns the list without the changes that a user's own attach of a container contradicts.
func (l List) Except(r overlay.AttachRequest, n Network) List {
	l = slices.Clone(l)
	if i := l.index(Container{ID: r.Container.ID}, n); i >= 0 {
		l[i].Change = l[i].Except(r)
	}
	return l
}

// Observe returns the list after an engine was searched for containers. ids has the ID of each one that
// was searched for, which is empty if the engine does not have it.
func (l List) Observe(engine string, ids map[Container]string) (next List) {
	for _, o := range l {
		id, wasSearched := ids[o.Container]
		isRemoved := wasSearched && id == "" && o.Container.Engine == engine
		if isRemoved {
			continue
		}
		if id != "" {
			o.Container = Container{ID: id, Name: o.Container.Name, Engine: engine}
		}
		next = append(next, o)
	}

	if !slices.ContainsFunc(l, func(o Override) bool { return o.Container.ID == "" }) {
		return next
	}

	// A container that has just been identified may have other overrides.
	var merged List
	for _, o := range next {
		merged = merged.With(o, o.Remove)
	}
	return merged
}

// Trim enforces maxUntracked by dropping the oldest overrides. running has container IDs.
func (l List) Trim(running map[string]bool) (kept, dropped List) {
	untracked := 0
	for _, o := range slices.Backward(l) {
		mayBeGone := o.Container.Engine == "" && !running[o.Container.ID]
		if mayBeGone {
			untracked++
		}
		if mayBeGone && untracked > maxUntracked {
			dropped = append(dropped, o)
		} else {
			kept = append(kept, o)
		}
	}
	slices.Reverse(kept)
	return kept, dropped
}

// UnsavedWarning returns the warning for an update of a Docker container that cannot be identified.
func UnsavedWarning(workload string) string {
	return fmt.Sprintf(
		"this change lasts until container %s restarts, because heddle cannot find it through Docker's API; set Docker's socket in heddle.toml, and repeat the command",
		workload)
}
