package agent

import (
	"cmp"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// This file keeps a drained workload out of service in the networks that it is connected to later.

// unpluggedContainer is one run of a container that was drained when it last left a network.
type unpluggedContainer struct {
	namespace string
	id        string // "" for Docker, which uses a new namespace path for each run
}

// isWorkloadDrained reports whether the endpoint is drained as a part of its whole workload.
func (e *endpoint) isWorkloadDrained() bool { return e.Lifecycle.Drained && !e.Lifecycle.OneNetwork }

// inheritsDrain reports whether a new endpoint belongs to a workload that is drained in all its networks.
func (st *state) inheritsDrain(e *endpoint, r overlay.AttachRequest) bool {
	var siblings []*endpoint
	for _, other := range st.endpoints {
		if e.isSameRun(other) && other.drain == nil && !st.redefines(r, other) {
			siblings = append(siblings, other)
		}
	}
	if len(siblings) > 0 {
		isInService := func(other *endpoint) bool { return !other.Lifecycle.Drained }
		return slices.ContainsFunc(siblings, (*endpoint).isWorkloadDrained) && !slices.ContainsFunc(siblings, isInService)
	}

	return e.belongsToRuntime() && slices.ContainsFunc(st.unplugged, func(c unpluggedContainer) bool {
		return c.namespace == e.Namespace.Path && (e.AddressesNotKept || c.id == e.containerID())
	})
}

// isSameRun reports whether a live endpoint belongs to the same run of the same workload as e. Docker's
// endpoints get their container's name only later.
func (e *endpoint) isSameRun(other *endpoint) bool {
	isSameWorkload := e.Workload == other.Workload || e.isContainer() && other.isContainer()
	return isSameWorkload && !other.isLost() && e.Namespace.Path == other.Namespace.Path
}

func (e *endpoint) isContainer() bool { return e.AddressesNotKept || e.containerID() != "" }

func (e *endpoint) containerID() string {
	return cmp.Or(e.Container.ID, e.Labels[plugin.LabelContainer])
}

// rememberDrain keeps the drain of a container whose endpoint is removed, because that may be its last one.
func (st *state) rememberDrain(e *endpoint) {
	st.unplugged = slices.DeleteFunc(st.unplugged, func(c unpluggedContainer) bool {
		_, err := st.Datapath.Inode(c.namespace)
		hasExited := overlay.KindOf(err) == overlay.NotFound
		return hasExited || c.namespace == e.Namespace.Path
	})
	if e.isContainer() && e.isWorkloadDrained() {
		st.unplugged = append(st.unplugged, unpluggedContainer{namespace: e.Namespace.Path, id: e.containerID()})
	}
}
