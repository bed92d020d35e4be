package agent

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin"
)

// Reattach moves the endpoints of a restarted container to the namespace of its init process, pid.
// They keep their addresses and settings. Endpoints that are already there are unchanged.
func (a *Agent) Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error {
	path := processNS(pid)
	existing, err := a.inNamespace(ctx, path)
	if err != nil {
		return err
	}
	var requests []overlay.AttachRequest
	for {
		var busy chan struct{}
		if err := a.do(ctx, func(st *state) {
			requests = nil
			for _, e := range st.endpoints {
				if e.Container != container || e.drain != nil ||
					e.state != overlay.EndpointLost && e.Namespace.Path == path ||
					slices.ContainsFunc(existing, func(r Row) bool { return r.ID == e.ID }) {
					continue
				}
				if busy = e.changing; busy != nil {
					return
				}
				// The container may have restarted before its old namespace was noticed to be gone.
				if e.state != overlay.EndpointLost {
					st.markLost(e)
				}
				requests = append(requests, e.request(pid))
			}
		}); err != nil {
			return err
		}
		if busy == nil {
			break
		}
		if err := await(ctx, busy, "a pending operation on a container"); err != nil {
			return err
		}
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

// inNamespace returns the live endpoints in the namespace at path, including those that were
// attached under another path.
func (l *loop) inNamespace(ctx context.Context, path string) (all []Row, err error) {
	inode, err := l.Datapath.Inode(path)
	if err != nil {
		return nil, nil // the namespace does not exist yet
	}
	err = l.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if e.Namespace.Inode == inode && e.state != overlay.EndpointLost && e.drain == nil {
				all = append(all, e.Row)
			}
		}
	})
	return slices.DeleteFunc(all, func(r Row) bool { // the kernel reuses inode numbers
		current, err := l.Datapath.Inode(r.Namespace.Path)
		return err != nil || current != inode
	}), err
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
	existing, err := a.inNamespace(ctx, t.NS.Path)
	existing = slices.DeleteFunc(existing, func(e Row) bool {
		return !manual && e.Container.ID == "" && !e.AddressesNotKept
	})
	if err != nil || len(existing) == 0 {
		return err
	}
	t.NS.Path = existing[0].Namespace.Path
	var network overlay.Network
	err = a.do(ctx, func(st *state) {
		if n := st.findNetwork(r.Network); n != nil {
			network = n.def
		}
	})
	for _, e := range existing {
		switch {
		case e.Network != network.ID:
		case isFromRuntime(r) && e.Container.ID != "":
			if err := checkReplaceable(&e, requestedRow(&r), &r, network.Name); err != nil {
				return err
			}
			_, err = a.Detach(ctx, overlay.DetachRequest{
				Name: e.Workload, Network: string(e.Network), Grace: new(time.Duration),
			})
		case manual && e.Container.ID == "":
			return overlay.Errorf(overlay.Exists,
				"the container is already attached to network %s as workload %s with interface %s; disconnect it first",
				network.Name, e.Workload, e.IfName)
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

// checkRuntimeSuccessor applies checkReplaceable when Podman starts a container that it connected
// while the container was stopped. lost may be nil.
func checkRuntimeSuccessor(lost *endpoint, n *network, r overlay.AttachRequest) error {
	if lost == nil || lost.Container.ID == "" || lost.Container.ID != r.Labels[plugin.LabelContainer] {
		return nil
	}
	return checkReplaceable(&lost.Row, requestedRow(&r), &r, n.def.Name)
}

// Supersede detaches a container's manual endpoint in favor of the one that Docker has created in the
// same network. If that would lose an option, it changes nothing and returns an InUse error.
func (a *Agent) Supersede(ctx context.Context, manual, docker overlay.EndpointID) (err error) {
	var old *endpoint
	if e := a.do(ctx, func(st *state) {
		next := st.endpoints[docker]
		if next == nil || st.endpoints[manual] == nil {
			return
		}
		old = st.endpoints[manual]
		err = checkReplaceable(&old.Row, &next.Row, &overlay.AttachRequest{}, st.network(old.Network).def.Name)
	}); e != nil || err != nil || old == nil {
		return firstError(e, err)
	}
	_, err = a.removeEndpoint(ctx, old, 0)
	return err
}
