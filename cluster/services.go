package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
)

// services creates, updates, removes and lists services.
type services struct {
	*consensus
	nodeClient *rpc.NodeClient
}

func (ss *services) findService(ref string) (*overlay.Service, error) {
	v := ss.state.View()
	return overlay.FindService(ref, slices.Collect(maps.Values(v.Services())),
		func(s *overlay.Service) overlay.ServiceName {
			n, _ := v.Network(s.Network)
			return overlay.ServiceName{
				ID: s.ID, Name: s.Name, NetworkID: s.Network, Network: n.Name,
			}
		})
}

// Services returns all services, sorted by network and name.
func (ss *services) Services(ctx context.Context) ([]overlay.ServiceRow, error) {
	v, all := ss.state.View(), []overlay.ServiceRow{}
	byNetwork := map[overlay.NetworkID][]overlay.Service{}
	for _, s := range v.Services() {
		byNetwork[s.Network] = append(byNetwork[s.Network], *s)
	}
	for id, services := range byNetwork {
		all = append(all, ss.serviceRows(ctx, v, id, services)...)
	}
	rows.SortServices(all)
	return all, nil
}

// Service returns one service. See overlay.FindService for the forms of ref.
func (ss *services) Service(ctx context.Context, ref string) (overlay.ServiceRow, error) {
	s, err := ss.findService(ref)
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	return ss.serviceRow(ctx, *s), nil
}

// CreateService creates a service.
func (ss *services) CreateService(
	ctx context.Context, r overlay.ServiceRequest,
) (overlay.ServiceRow, error) {
	if err := ss.checkPublishable(ctx, r.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	r.ServiceSpec = r.WithProbePort()
	if err := r.Validate(); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.checkPolicySupported(ctx, r.Policy); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.checkWireGuardPorts(r.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	var err error
	if r.Publish, err = ss.compatiblePorts(r.Ports, r.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	n, err := ss.findServiceNetwork(r.Network)
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	if done, _ := ss.alreadyApplied(ctx, "service"); !done {
		if err := checkLimit("service", len(ss.state.View().Services()), maxServices); err != nil {
			return overlay.ServiceRow{}, err
		}
	}
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	res, err := propose[state.ServiceResult](ctx, ss.consensus, "service", state.CreateService{
		ID: overlay.NewID[overlay.ServiceID](id), Network: n.ID, Spec: r.ServiceSpec,
		Now: ss.Now().Unix(),
	})
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	return ss.rowWithPortConflicts(ctx, res.Service, r.Publish), nil
}

// findServiceNetwork looks up a network and checks that it supports services.
func (ss *services) findServiceNetwork(ref string) (overlay.Network, error) {
	n, err := ss.findNetwork(ref)
	if err == nil && !n.SpansNodes() {
		err = overlay.Errorf(overlay.Unsupported,
			"network %s (driver %s) does not connect workloads across nodes; create the service in another network",
			n.Name, n.Driver)
	}
	return n, err
}

// resolveUpdate returns the service that ref names, and u with network names replaced by IDs. If
// ref is ambiguous, the first network being dropped selects the row.
func (ss *services) resolveUpdate(ref string, u overlay.ServiceUpdate) (
	*overlay.Service, overlay.ServiceUpdate, error,
) {
	add, drop := u.Networks, u.DropNetworks
	u.Networks, u.DropNetworks = nil, nil
	for _, name := range drop {
		n, err := ss.findNetwork(string(name))
		if err != nil {
			return nil, u, err
		}
		u.DropNetworks = append(u.DropNetworks, n.ID)
	}
	for _, name := range add {
		n, err := ss.findServiceNetwork(string(name))
		if err != nil {
			return nil, u, err
		}
		u.Networks = append(u.Networks, n.ID)
	}
	if have := len(ss.state.View().Services()); len(add) > 0 {
		if err := checkLimit("service", have+len(add)-1, maxServices); err != nil {
			return nil, u, err
		}
	}
	s, err := ss.findService(ref)
	if err != nil && len(drop) > 0 {
		if found, _ := ss.findService(string(u.DropNetworks[0]) + "/" + ref); found != nil {
			return found, u, nil
		}
	}
	return s, u, err
}

// UpdateService changes a service's mutable settings.
func (ss *services) UpdateService(
	ctx context.Context, ref string, u overlay.ServiceUpdate,
) (overlay.ServiceRow, error) {
	if err := ss.checkPublishable(ctx, u.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := u.Validate(); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.checkPolicySupported(ctx, u.Policy.Apply(overlay.Policy{})); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.checkWireGuardPorts(u.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	var err error
	if u.Publish, err = ss.compatiblePorts(u.Ports, u.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	s, u, err := ss.resolveUpdate(ref, u)
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	if u.Health != nil {
		next, _ := u.Apply(s.ServiceSpec) // the state machine reports the error
		next.Health = *u.Health
		u.Health = new(next.WithProbePort().Health)
	}

	c, warnings, err := groupOf(ss.state.View(), *s).plan(u)
	if done, _ := ss.alreadyApplied(ctx, "service"); err != nil && !done {
		return overlay.ServiceRow{}, cmp.Or(ss.authorize(ctx, c), err)
	}
	res, err := propose[state.ServiceResult](ctx, ss.consensus, "service", c)
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	row := ss.rowWithPortConflicts(ctx, res.Service, u.Publish)
	row.Warnings = warnings
	return row, nil
}

// checkWireGuardPorts returns an error if a port is used by a node's WireGuard device. The state
// machine does not know those ports.
func (ss *services) checkWireGuardPorts(ports []overlay.Publish) error {
	ports = slices.DeleteFunc(slices.Clone(ports), func(p overlay.Publish) bool {
		return p.Proto != "udp"
	})
	if len(ports) == 0 {
		return nil
	}
	for id, n := range ss.state.View().Nodes {
		r, _ := ss.Observer.Record(id)
		if r.WireGuard == nil {
			continue
		}
		for _, w := range r.WireGuard.Tunnels {
			if slices.ContainsFunc(ports, func(p overlay.Publish) bool { return p.Has(w.Port) }) {
				return overlay.Errorf(overlay.Exists,
					"port %d/udp is in use by WireGuard on node %s; choose another, or 0 for any free port",
					w.Port, n.Name)
			}
		}
	}
	return nil
}

// compatiblePorts returns published ports in a form that all nodes support: as ranges, unless a
// node's version predates them.
func (ss *services) compatiblePorts(
	own []overlay.ServicePort, published []overlay.Publish,
) ([]overlay.Publish, error) {
	var old []overlay.Node
	for id, n := range ss.state.View().Nodes {
		if record, ok := ss.Observer.Record(id); ok && record.Hello.Level() < overlay.PortsLevel {
			old = append(old, n)
		}
	}
	if len(old) == 0 && ss.state.Level() >= overlay.PortsLevel {
		return overlay.Ranges(published), nil
	}
	published = overlay.Singly(published)
	if doing, isNew := overlay.NewPorts(own, published); isNew && len(old) > 0 {
		return nil, overlay.Waits(doing, overlay.PortsLevel,
			overlay.Behind(overlay.PortsLevel, old, ss.Observer.Record))
	}
	return published, nil // the state machine rejects any other new feature
}

// checkPolicySupported returns an error if a node's version would ignore the policy and so admit
// every client. HideClient is exempt because those versions always hide clients.
func (ss *services) checkPolicySupported(ctx context.Context, p overlay.Policy) error {
	if p.HideClient = false; p.IsZero() {
		return nil
	}
	return ss.requireOnAllNodes(ctx, overlay.IngressLevel, overlay.SettingPolicy)
}

func hasSCTP(own []overlay.ServicePort, published []overlay.Publish) bool {
	return slices.ContainsFunc(own, func(p overlay.ServicePort) bool {
		return p.Proto == "sctp"
	}) ||
		slices.ContainsFunc(published, func(p overlay.Publish) bool { return p.Proto == "sctp" })
}

// usesSCTP reports whether a service in the network has an SCTP port.
func usesSCTP(v *state.View, id overlay.NetworkID) bool {
	for _, s := range v.Services() {
		if s.Network == id && hasSCTP(s.Ports, s.Publish) {
			return true
		}
	}
	return false
}

// usesAllowFrom reports whether a service in the network has a source allowlist.
func usesAllowFrom(v *state.View, id overlay.NetworkID) bool {
	for _, s := range v.Services() {
		if s.Network == id && len(s.Policy.AllowFrom) > 0 {
			return true
		}
	}
	return false
}

// portCheckTimeout limits the wait for nodes to report port conflicts.
const portCheckTimeout = time.Second

// rowWithPortConflicts returns a service's row. If ports were just published, it lists those on
// which a local process of some node is listening.
func (ss *services) rowWithPortConflicts(
	ctx context.Context, s overlay.Service, ports []overlay.Publish,
) overlay.ServiceRow {
	row := ss.serviceRow(ctx, s)
	if len(ports) == 0 {
		return row
	}
	ctx, cancel := context.WithTimeout(ctx, portCheckTimeout)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(nodeConcurrency)
	var mu sync.Mutex
	down := ss.Observer.Suspended()
	for id, n := range ss.state.View().Nodes {
		opened := slices.DeleteFunc(slices.Clone(s.Publish), func(p overlay.Publish) bool {
			return p.Mode != overlay.PublishIngress &&
				!slices.ContainsFunc(row.Backends, func(b overlay.BackendRow) bool {
					return b.NodeID == id
				})
		})
		if _, suspended := down[id]; suspended || len(opened) == 0 {
			continue
		}
		g.Go(func() error {
			conflicts, err := ss.nodeClient.Of(id).PortsInUse(ctx, opened)
			if err != nil { // older versions lack this request
				ss.Log.Debug("failed to check a node for port conflicts",
					"node", n.Name, "err", err)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, k := range conflicts {
				k.Node = n.Name
				row.Kept = append(row.Kept, k)
			}
			return nil
		})
	}
	_ = g.Wait()
	slices.SortFunc(row.Kept, func(a, b overlay.KeptPort) int {
		return cmp.Or(cmp.Compare(a.Port, b.Port), cmp.Compare(a.Proto, b.Proto),
			cmp.Compare(a.Node, b.Node))
	})
	return row
}

// RemoveService removes a service. Its endpoints are not affected.
func (ss *services) RemoveService(ctx context.Context, ref string) error {
	if done, err := ss.alreadyApplied(ctx, "service"); done {
		return err
	}
	s, err := ss.findService(ref)
	if err != nil {
		return err
	}
	_, err = propose[state.ServiceResult](ctx, ss.consensus, "service",
		state.RemoveService{ID: s.ID})
	return err
}

func (ss *services) serviceRow(ctx context.Context, s overlay.Service) overlay.ServiceRow {
	return ss.serviceRows(ctx, ss.state.View(), s.Network, []overlay.Service{s})[0]
}

// serviceRows returns the rows for services of one network.
func (ss *services) serviceRows(
	ctx context.Context, v *state.View, id overlay.NetworkID, services []overlay.Service,
) []overlay.ServiceRow {
	n, _ := v.Network(id)
	return rows.Services(n, services, v.Nodes, ss.visibleClaims(ctx, v, n), ss.Observer.Suspended())
}
