package agent

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Reattach moves the endpoints of a restarted container to the namespace of its init process, pid.
// They keep their addresses and settings. Endpoints that are already there are unchanged.
func (a *Agent) Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error {
	inPlace, err := a.endpointsInNamespace(ctx, processNS(pid))
	if err != nil {
		return err
	}

	var requests []overlay.AttachRequest
	err = a.retryWhileBusy(ctx, "a pending operation on a container", func(st *state) (chan struct{}, error) {
		var busy chan struct{}
		requests, busy = st.prepareReattach(container, pid, inPlace)
		return busy, nil
	})
	if err != nil {
		return err
	}

	slices.SortFunc(requests, func(x, y overlay.AttachRequest) int {
		return cmp.Compare(x.IfName, y.IfName)
	})
	for _, r := range requests {
		if _, err := a.Attach(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// prepareReattach marks a container's endpoints as lost, and returns the requests that attach them in
// the namespace of pid. It skips inPlace, the endpoints that are there already. If an endpoint is busy,
// it returns the channel to wait on.
func (st *state) prepareReattach(
	container overlay.ContainerRef, pid int, inPlace []Row,
) (requests []overlay.AttachRequest, busy chan struct{}) {
	path := processNS(pid)
	for _, e := range st.endpoints {
		if e.Container != container || e.drain != nil {
			continue
		}
		hasNewPath := !e.isLost() && e.Namespace.Path == path
		if hasNewPath || slices.ContainsFunc(inPlace, func(row Row) bool { return row.ID == e.ID }) {
			continue
		}
		if e.changing != nil {
			return nil, e.changing
		}

		// The container may have restarted before its old namespace was noticed to be gone.
		if !e.isLost() {
			st.markLost(e)
		}
		r := e.request(pid)
		r.ContainerHealth = health.ContainerUnknown
		requests = append(requests, r)
	}
	return requests, nil
}

// endpointsInNamespace returns the live endpoints in the namespace at path, including those that
// were attached under another path.
func (l *loop) endpointsInNamespace(ctx context.Context, path string) (rows []Row, err error) {
	inode, err := l.Datapath.Inode(path)
	if err != nil {
		return nil, nil // the namespace does not exist yet
	}

	err = l.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if e.Namespace.Inode == inode && !e.isLost() && e.drain == nil {
				rows = append(rows, e.Row)
			}
		}
	})

	// The kernel reuses inode numbers, so check that each path still leads to this namespace.
	rows = slices.DeleteFunc(rows, func(row Row) bool {
		current, err := l.Datapath.Inode(row.Namespace.Path)
		return err != nil || current != inode
	})
	return rows, err
}

// shareNamespace handles a container that is attached both by its engine and manually, which use
// different paths for its namespace. The target gets the path that is already known, because routes
// and services are planned per path.
//
// If both attach it to the same network, the engine's endpoint replaces the manual one, unless that
// would lose an option. The second request is then rejected.
func (a *Agent) shareNamespace(ctx context.Context, t *target, r overlay.AttachRequest) error {
	manual := r.Container.ID != ""
	if !manual && r.Sandbox == "" && r.Netns == "" {
		return nil
	}

	existing, err := a.endpointsInNamespace(ctx, t.NS.Path)
	existing = slices.DeleteFunc(existing, func(e Row) bool {
		isContainer := e.Container.ID != "" || e.AddressesNotKept
		return !manual && !isContainer
	})
	if err != nil || len(existing) == 0 {
		return err
	}
	t.NS.Path = existing[0].Namespace.Path

	var def overlay.Network
	err = a.do(ctx, func(st *state) {
		if n := st.findNetwork(r.Network); n != nil {
			def = n.def
		}
	})

	for _, e := range existing {
		if e.Network != def.ID {
			continue
		}

		existingIsManual := e.Container.ID != ""
		switch {
		case isFromRuntime(r) && existingIsManual:
			if err := checkReplaceable(&e, requestedRow(&r), &r, def.Name); err != nil {
				return err
			}
			_, err = a.Detach(ctx, overlay.DetachRequest{
				Name: e.Workload, Network: string(e.Network), Grace: new(time.Duration),
			})
		case manual && !existingIsManual:
			return overlay.Errorf(overlay.Exists,
				"the container is already attached to network %s as workload %s with interface %s; disconnect it first",
				def.Name, e.Workload, e.IfName)
		}
	}
	return err
}

// isFromRuntime reports whether a container engine makes the request, through one of the plugins.
func isFromRuntime(r overlay.AttachRequest) bool {
	return r.Sandbox != "" || r.Labels[plugin.LabelContainer] != ""
}

// checkReplaceable returns an error if the engine's endpoint, which r describes, lacks an option of
// the container's manual endpoint in the same network.
func checkReplaceable(manual, engine *Row, r *overlay.AttachRequest, network string) error {
	if engine.Labels[plugin.LabelLentOptions] != "" { // its next start would lack them
		engine, r = &Row{}, &overlay.AttachRequest{}
	}
	dropped := droppedFlags(r, manual, engine)
	if manual.wasGiven(givenName) {
		dropped = slices.Insert(dropped, 0, "the name "+manual.Workload)
	}
	if len(dropped) == 0 {
		return nil
	}
	return overlay.Errorf(overlay.InUse,
		"heddle has already attached this container as %s to network %s with %s, which the engine's connection would lose; keep that attachment, or run `heddle network disconnect %[2]s %[1]s` first",
		manual.Workload, network, strings.Join(dropped, " "))
}

// checkRuntimeReplacement applies checkReplaceable when Podman starts a container that it connected
// while the container was stopped. lost may be nil.
func checkRuntimeReplacement(lost *endpoint, n *network, r overlay.AttachRequest) error {
	if lost == nil || lost.Container.ID == "" || lost.Container.ID != r.Labels[plugin.LabelContainer] {
		return nil
	}
	return checkReplaceable(&lost.Row, requestedRow(&r), &r, n.def.Name)
}

// Supersede detaches a container's manual endpoint in favor of the one that Docker has created in the
// same network. If that would lose an option, it changes nothing and returns an InUse error.
func (a *Agent) Supersede(ctx context.Context, manual, docker overlay.EndpointID) error {
	var old *endpoint
	err := a.try(ctx, func(st *state) error {
		replacement := st.endpoints[docker]
		if replacement == nil || st.endpoints[manual] == nil {
			return nil
		}
		old = st.endpoints[manual]
		networkName := st.network(old.Network).def.Name
		return checkReplaceable(&old.Row, &replacement.Row, &overlay.AttachRequest{}, networkName)
	})
	if err != nil || old == nil {
		return err
	}

	_, err = a.removeEndpoint(ctx, old, 0)
	return err
}
