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

// services makes, changes, removes and lists services.
type services struct {
	*consensus
	holders *rpc.Holders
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

// Services are the rows of `service ls`, sorted by network and name.
func (ss *services) Services(context.Context) ([]overlay.ServiceRow, error) {
	v, all := ss.state.View(), []overlay.ServiceRow{}
	of := map[overlay.NetworkID][]overlay.Service{}
	for _, s := range v.Services() {
		of[s.Network] = append(of[s.Network], *s)
	}
	for id, some := range of {
		all = append(all, ss.serviceRows(v, id, some)...)
	}
	rows.SortServices(all)
	return all, nil
}

// Service is the row of one service; see overlay.FindService for what ref may be.
func (ss *services) Service(_ context.Context, ref string) (overlay.ServiceRow, error) {
	s, err := ss.findService(ref)
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	return ss.serviceRow(*s), nil
}

// CreateService makes a service.
func (ss *services) CreateService(
	ctx context.Context, r overlay.ServiceRequest,
) (overlay.ServiceRow, error) {
	if err := ss.mayPublish(ctx, r.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	r.ServiceSpec = r.WithProbePort()
	if err := r.Validate(); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.heeded(r.Policy); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.tunnelled(r.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	var err error
	if r.Publish, err = ss.readable(r.Ports, r.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	n, err := ss.serving(r.Network)
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	if done, _ := ss.answered(ctx, "service"); !done {
		if err := room("service", len(ss.state.View().Services()), maxServices); err != nil {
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
	return ss.published(ctx, res.Service, r.Publish), nil
}

// serving is a network in which services can be.
func (ss *services) serving(ref string) (overlay.Network, error) {
	n, err := ss.findNetwork(ref)
	if err == nil && !n.SpansNodes() {
		err = overlay.Errorf(overlay.Unsupported,
			"network %s is one of each node (driver %s), where workloads of different nodes do not reach each other; make the service in another network",
			n.Name, n.Driver)
	}
	return n, err
}

// placed is an update with its networks by their IDs, and the service that it is about. Who takes
// one off a network need not say which of its rows is meant.
func (ss *services) placed(ref string, u overlay.ServiceUpdate) (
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
		n, err := ss.serving(string(name))
		if err != nil {
			return nil, u, err
		}
		u.Networks = append(u.Networks, n.ID)
	}
	if have := len(ss.state.View().Services()); len(add) > 0 {
		if err := room("service", have+len(add)-1, maxServices); err != nil {
			return nil, u, err
		}
	}
	s, err := ss.findService(ref)
	if err != nil && len(drop) > 0 {
		if there, _ := ss.findService(string(u.DropNetworks[0]) + "/" + ref); there != nil {
			return there, u, nil
		}
	}
	return s, u, err
}

// UpdateService changes what can change in a service.
func (ss *services) UpdateService(
	ctx context.Context, ref string, u overlay.ServiceUpdate,
) (overlay.ServiceRow, error) {
	if err := ss.mayPublish(ctx, u.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := u.Validate(); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.heeded(u.Policy.Apply(overlay.Policy{})); err != nil {
		return overlay.ServiceRow{}, err
	}
	if err := ss.tunnelled(u.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	var err error
	if u.Publish, err = ss.readable(u.Ports, u.Publish); err != nil {
		return overlay.ServiceRow{}, err
	}
	s, u, err := ss.placed(ref, u)
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	if u.Health != nil {
		next, _ := u.Apply(s.ServiceSpec) // the state machine reports the error
		next.Health = *u.Health
		u.Health = new(next.WithProbePort().Health)
	}
	res, err := propose[state.ServiceResult](ctx, ss.consensus, "service",
		state.UpdateService{ID: s.ID, Update: u})
	if err != nil {
		return overlay.ServiceRow{}, err
	}
	return ss.published(ctx, res.Service, u.Publish), nil
}

// tunnelled refuses to publish the ports of the nodes' WireGuard devices, which the state does not
// know.
func (ss *services) tunnelled(ports []overlay.Publish) error {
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
					"port %d/udp is where WireGuard of node %s listens; take another, or 0 for a free one",
					w.Port, n.Name)
			}
		}
	}
	return nil
}

// readable are published ports as all nodes read them: ranges are one entry, unless a node runs a
// build that knows none.
func (ss *services) readable(
	own []overlay.ServicePort, published []overlay.Publish,
) ([]overlay.Publish, error) {
	var old []overlay.Node
	for id, n := range ss.state.View().Nodes {
		if said, ok := ss.Observer.Record(id); ok && said.Hello.Level() < overlay.PortsLevel {
			old = append(old, n)
		}
	}
	if len(old) == 0 && ss.state.Level() >= overlay.PortsLevel {
		return overlay.Ranges(published), nil
	}
	published = overlay.Singly(published)
	if doing, is := overlay.NewPorts(own, published); is && len(old) > 0 {
		return nil, overlay.Waits(doing, overlay.PortsLevel,
			overlay.Behind(overlay.PortsLevel, old, ss.Observer.Record))
	}
	return published, nil // what else is too new the state refuses
}

// heeded refuses a policy while a node may run a build that would pass over it, and so let
// everybody call. Those builds hide clients as it is.
func (ss *services) heeded(p overlay.Policy) error {
	if p.HideClient = false; p.IsZero() {
		return nil
	}
	nodes := slices.Collect(maps.Values(ss.state.View().Nodes))
	if behind := overlay.Behind(overlay.IngressLevel, nodes, ss.Observer.Record); len(behind) > 0 {
		slices.Sort(behind)
		return overlay.Waits(overlay.SettingPolicy, overlay.IngressLevel, behind)
	}
	return nil
}

func hasSCTP(own []overlay.ServicePort, published []overlay.Publish) bool {
	return slices.ContainsFunc(own, func(p overlay.ServicePort) bool {
		return p.Proto == "sctp"
	}) ||
		slices.ContainsFunc(published, func(p overlay.Publish) bool { return p.Proto == "sctp" })
}

// speaksSCTP says whether a service of a network has a port of SCTP.
func speaksSCTP(v *state.View, id overlay.NetworkID) bool {
	for _, s := range v.Services() {
		if s.Network == id && hasSCTP(s.Ports, s.Publish) {
			return true
		}
	}
	return false
}

// limitsCallers says whether a service of a network lets not everybody call.
func limitsCallers(v *state.View, id overlay.NetworkID) bool {
	for _, s := range v.Services() {
		if s.Network == id && len(s.Policy.AllowFrom) > 0 {
			return true
		}
	}
	return false
}

// keepTime is how long nodes are asked which of a service's published ports stay theirs.
const keepTime = time.Second

// published is the row of a service whose ports are new, with those that nodes keep for programs of
// their own.
func (ss *services) published(
	ctx context.Context, s overlay.Service, ports []overlay.Publish,
) overlay.ServiceRow {
	row := ss.serviceRow(s)
	if len(ports) == 0 {
		return row
	}
	ctx, cancel := context.WithTimeout(ctx, keepTime)
	defer cancel()
	var g errgroup.Group
	g.SetLimit(askWidth)
	var mu sync.Mutex
	down := ss.Observer.Suspended()
	for id, n := range ss.state.View().Nodes {
		here := slices.DeleteFunc(slices.Clone(s.Publish), func(p overlay.Publish) bool {
			return p.Mode != overlay.PublishIngress &&
				!slices.ContainsFunc(row.Backends, func(b overlay.BackendRow) bool {
					return b.NodeID == id
				})
		})
		if _, suspended := down[id]; suspended || len(here) == 0 {
			continue
		}
		g.Go(func() error {
			kept, err := ss.holders.Of(id).Keeps(ctx, here)
			if err != nil { // it may be a build that can't say
				ss.Log.Debug("ask a node which published ports stay its own",
					"node", n.Name, "err", err)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, k := range kept {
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

// RemoveService removes a service. Its endpoints stay as they are.
func (ss *services) RemoveService(ctx context.Context, ref string) error {
	if done, err := ss.answered(ctx, "service"); done {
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

func (ss *services) serviceRow(s overlay.Service) overlay.ServiceRow {
	return ss.serviceRows(ss.state.View(), s.Network, []overlay.Service{s})[0]
}

// serviceRows are the rows of services of one network.
func (ss *services) serviceRows(
	v *state.View, id overlay.NetworkID, some []overlay.Service,
) []overlay.ServiceRow {
	n, _ := v.Network(id)
	return rows.Services(n, some, v.Nodes, ss.Observer.Claims(id), ss.Observer.Suspended())
}
