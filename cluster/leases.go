package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/ipam"
)

const (
	askTime  = time.Second // for a holder's answer
	askWidth = 16          // holders that are asked at the same time
	tries    = 3           // of a grant, when others take what was given up for it
	fenceMax = 10 * time.Minute
)

// leases gives addresses to nodes, and takes them back.
type leases struct {
	*consensus
	holders *rpc.Holders
}

// Grant leases addresses to the calling node. Where none are left, or a named one is another's, the
// holders are asked for what idles with them.
func (ls *leases) Grant(
	ctx context.Context, r rpc.GrantRequest,
) (reply rpc.GrantReply, err error) {
	node := rpc.CallerOf(ctx).Node
	n, err := ls.findNetwork(r.Network)
	if err != nil {
		return reply, err
	}
	if err := ls.understood(node, n); err != nil {
		return reply, err
	}
	for try := range tries {
		g := state.GrantLease{
			Network: n.ID, Node: node, Want: r.Want, Addrs: r.Addrs, Spare: r.Spare, Bare: r.Bare,
			Now: ls.Now().Unix(),
		}
		res, err := propose[state.GrantResult](ctx, ls.consensus, fmt.Sprint("grant ", try), g)
		if err == nil {
			return rpc.GrantReply{
				Network: res.Network, Leases: res.Leases, Revision: res.Revision,
			}, nil
		}
		if kind := overlay.KindOf(err); try == tries-1 || r.Spare || r.Bare ||
			ls.state.Level() < 2 || (kind != overlay.Exhausted && kind != overlay.Exists) {
			return reply, err
		}
		p := pressing{leases: ls, network: n, try: try, refused: err}
		if err := p.press(ctx, node, r); err != nil {
			return reply, err
		}
	}
	return reply, nil
}

// understood refuses a network to a node whose build would take it for something else.
func (ls *leases) understood(node overlay.NodeID, n overlay.Network) error {
	said, ok := ls.Observer.Record(node)
	if !ok {
		return nil
	}
	refused := func(what string, args ...any) error {
		return overlay.Errorf(overlay.Unsupported,
			what+", which heddle %s on this node does not know; upgrade it",
			append(args, said.Hello.Version)...)
	}
	switch level := said.Hello.Level(); {
	case n.Encrypted && level < 3:
		return refused("network %s is encrypted", n.Name)
	case n.Shared && level < 5:
		return refused("network %s is one of driver %s for all nodes", n.Name, n.Driver)
	// it would take it for TCP
	case level < overlay.PortsLevel && speaksSCTP(ls.state.View(), n.ID):
		return refused("a service of network %s has a port of SCTP", n.Name)
	case level < overlay.IngressLevel && limitsCallers(ls.state.View(), n.ID):
		return refused("a service of network %s has --allow-from", n.Name)
	}
	return nil
}

// Release takes back what the calling node gives up.
func (ls *leases) Release(
	ctx context.Context, s overlay.Signed,
) (reply rpc.GrantReply, err error) {
	node := rpc.CallerOf(ctx).Node
	res, err := propose[state.GrantResult](ctx, ls.consensus, "release", state.ReleaseAddresses{
		Release: s, Now: ls.Now().Unix(),
	})
	if err != nil {
		return reply, err
	}
	if _, own := res.Leases[node]; !own {
		return reply, overlay.Errorf(overlay.NotFound, "node %s has no lease in network %s",
			node.Short(), res.Network.Name)
	}
	return rpc.GrantReply{Network: res.Network, Leases: res.Leases, Revision: res.Revision}, nil
}

// pressing asks the holders of a network's addresses for idle ones.
type pressing struct {
	leases  *leases
	network overlay.Network
	try     int
	refused error // why it is needed

	mu     sync.Mutex
	freed  bool
	silent []string              // names of holders that do not answer
	used   map[netip.Addr]string // named addresses: who has them
}

// press returns when something was freed; else its error says what stands in the way.
func (p *pressing) press(ctx context.Context, asker overlay.NodeID, r rpc.GrantRequest) error {
	p.used = map[netip.Addr]string{}
	for batch := range slices.Chunk(p.holders(asker, r.Addrs), askWidth) {
		var g errgroup.Group
		for _, id := range batch {
			g.Go(func() error {
				p.ask(ctx, id, overlay.ReleaseRequest{
					Network: p.network.ID, Addrs: r.Addrs, Want: max(1, r.Want), Move: r.Move,
				})
				return nil
			})
		}
		_ = g.Wait()
		if p.freed {
			return nil
		}
	}
	slices.Sort(p.silent)
	holder := strings.Join(p.silent, ", ")
	for _, a := range r.Addrs {
		if by := p.used[a]; by != "" {
			return overlay.Errorf(overlay.Exists,
				"address %s of network %s is in use by %s; take another, or detach that",
				a, p.network.Name, by)
		}
	}
	switch {
	case len(p.silent) == 0:
		return p.refused
	case len(r.Addrs) > 0:
		return overlay.Errorf(overlay.Exists,
			"%w; node %s does not answer: wait for it, or `heddle node rm %s` if it is gone",
			p.refused, holder, p.silent[0])
	}
	return overlay.Errorf(overlay.Exhausted,
		"network %s has no address left that is known to be free; node %s holds some and does not answer: wait for it, `heddle node rm %s` if it is gone, or add a subnet with `heddle network update %s --subnet CIDR`",
		p.network.Name, holder, p.silent[0], p.network.Name)
}

// holders are the other nodes that hold addresses of the network, or the ones named; those
// first with whom most seem to idle.
func (p *pressing) holders(asker overlay.NodeID, addrs []netip.Addr) []overlay.NodeID {
	v := p.leases.state.View()
	idle := map[overlay.NodeID]int{}
	for id, s := range v.Leases(p.network.ID) {
		if r, said := p.leases.Observer.Record(id); said &&
			!r.Hello.Reads[string(overlay.DomainRelease)].Has(1) {
			continue // its build keeps what it has
		}
		var l overlay.Lease
		if id == asker || s.Decode(overlay.DomainLease, &l) != nil || len(l.Grants) == 0 {
			continue
		}
		named := slices.ContainsFunc(addrs, func(a netip.Addr) bool {
			_, ok := l.Granted(a)
			return ok
		})
		if named || len(addrs) == 0 {
			idle[id] = held(l)
		}
	}
	for _, c := range p.leases.Observer.Claims(p.network.ID) {
		if _, holds := idle[c.Record.Owner]; holds {
			idle[c.Record.Owner]--
		}
	}
	return slices.SortedFunc(maps.Keys(idle), func(a, b overlay.NodeID) int {
		return cmp.Or(idle[b]-idle[a], cmp.Compare(a, b))
	})
}

// held counts the addresses of a lease's first family.
func held(l overlay.Lease) (n int) {
	for _, g := range l.Grants {
		if g.First.BitLen() == l.Grants[0].First.BitLen() {
			n += int(min(ipam.Range{First: g.First, Last: g.Last}.Len(), math.MaxInt32))
		}
	}
	return n
}

// ask asks one holder, and commits what it gives.
func (p *pressing) ask(ctx context.Context, id overlay.NodeID, r overlay.ReleaseRequest) {
	ls, name := p.leases, p.leases.state.View().Nodes[id].Name
	wait, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	reply, err := ls.holders.Of(id).Release(wait, r)
	if err == nil && reply.Release != nil {
		_, err = propose[state.GrantResult](ctx, ls.consensus,
			fmt.Sprint("release ", id.Short(), p.try), state.ReleaseAddresses{
				Release: *reply.Release, Now: ls.Now().Unix(),
			})
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		ls.Log.Warn("a node does not give up addresses", "node", name, "network", p.network.Name,
			"err", err)
		p.silent = append(p.silent, name)
		return
	}
	p.freed = p.freed || reply.Release != nil
	for a, workload := range reply.InUse {
		p.used[a] = workload + " on node " + name
	}
}
