package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Reattach attaches what follows a container again where that runs now, by the ID of its first
// process: with the same addresses, as it was. What stands there already stays.
func (a *Agent) Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error {
	path := processNS(pid)
	beside, err := a.inNamespace(ctx, path)
	if err != nil {
		return err
	}
	var again []overlay.AttachRequest
	for {
		var busy chan struct{}
		if err := a.do(ctx, func(st *state) {
			again = nil
			for _, e := range st.endpoints {
				if e.Container != container || e.leaving != nil ||
					e.state != overlay.EndpointLost && e.Namespace.Path == path ||
					slices.ContainsFunc(beside, func(r Row) bool { return r.ID == e.ID }) {
					continue
				}
				if busy = e.changing; busy != nil {
					return
				}
				// the container was faster than who looks for it
				if e.state != overlay.EndpointLost {
					st.markLost(e)
				}
				again = append(again, e.request(pid))
			}
		}); err != nil {
			return err
		}
		if busy == nil {
			break
		}
		if err := await(ctx, busy, "what is under way with a container"); err != nil {
			return err
		}
	}
	slices.SortFunc(again, func(x, y overlay.AttachRequest) int {
		return cmp.Compare(x.IfName, y.IfName)
	})
	for _, r := range again {
		if _, err := a.Attach(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// inNamespace are the endpoints that stand in the namespace at a path, by whichever path.
func (l *loop) inNamespace(ctx context.Context, path string) (all []Row, err error) {
	inode, err := l.Datapath.Inode(path)
	if err != nil {
		return nil, nil // it is not made yet
	}
	err = l.do(ctx, func(st *state) {
		for _, e := range st.endpoints {
			if e.Namespace.Inode == inode && e.state != overlay.EndpointLost && e.leaving == nil {
				all = append(all, e.Row)
			}
		}
	})
	return slices.DeleteFunc(all, func(r Row) bool { // one that is gone leaves its number to others
		now, err := l.Datapath.Inode(r.Namespace.Path)
		return err != nil || now != inode
	}), err
}

// shareNamespace is for a container that has networks both from its engine and by hand, which
// name its namespace by different paths. The target gets the path that is known already, since
// routes and services are planned by it. In one network Docker's endpoint counts: one by hand
// is refused, or detached. Docker would ask again at each start for what it was refused.
func shareNamespace(ctx context.Context, a *Agent, t *target, r overlay.AttachRequest) error {
	byHand := r.Container.ID != ""
	if !byHand && r.Sandbox == "" && r.Netns == "" {
		return nil
	}
	beside, err := a.inNamespace(ctx, t.NS.Path)
	beside = slices.DeleteFunc(beside, func(e Row) bool {
		return !byHand && e.Container.ID == "" && !e.AddressesNotKept
	})
	if err != nil || len(beside) == 0 {
		return err
	}
	t.NS.Path = beside[0].Namespace.Path
	var asked overlay.Network
	err = a.do(ctx, func(st *state) {
		if n := st.findNetwork(r.Network); n != nil {
			asked = n.def
		}
	})
	for _, e := range beside {
		switch {
		case e.Network != asked.ID:
		case t.Handover && e.Container.ID != "":
			_, err = a.Detach(ctx, overlay.DetachRequest{
				Name: e.Workload, Network: string(e.Network), Grace: new(time.Duration),
			})
		case byHand && e.Container.ID == "":
			return overlay.Errorf(overlay.Exists, "the container is in network %s already, as workload %s with interface %s; disconnect that first", asked.Name, e.Workload,
				e.IfName)
		}
	}
	return err
}
