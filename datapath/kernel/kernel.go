// Package kernel is the one way down to Linux for the reconciler: it reads what the kernel holds of
// heddle's objects, applies operations to them, and tells of changes. How each kind of object is
// read and written stands in the packages beside it: rtnl has links, addresses, routes,
// neighbours and forwarding entries, nft the tables of nf_tables; hostinfo has what is only read
// from the host.
//
// A namespace in which the wanted state has a link is heddle's alone: unknown things there
// are reported, so that they are removed. Elsewhere only what carries heddle's mark or is
// wanted and provably heddle's is seen.
package kernel

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/trace"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sockdiag"
)

// Config says where this node is. The zero value is the daemon's own namespace.
type Config struct {
	Host  string    // path of the namespace that datapath.NS{} means; "" is the daemon's
	Netns netns.Dir // where datapath's /run/netns is; "" is there

	// WireGuard is the command that carries a WireGuard device's packets where the kernel can't;
	// the device's name is added. Nil is this program with the argument wireguard.
	WireGuard []string
}

// Kernel reads and changes this node's kernel objects. Read, Apply, ApplyEntries and CloseForeign
// are for one goroutine; the other methods may be called by any.
type Kernel struct {
	// The parts that others use as they are.
	*hostinfo.Host
	*nft.Tables
	sockdiag.Sockets
	*notifications
	*foreignNamespaces

	places    netns.Places
	wireguard []string
	links     *rtnl.Writer

	host   *namespace
	spare  netns.Spare
	own    map[string]*namespace      // namespaces that heddle made, by name
	guests map[datapath.NS]*namespace // namespaces of others, open until CloseForeign
	// names in Places.Named that are known not to be heddle's, by inode
	foreign  map[string]uint64
	lockless bool // the kernel can't judge what leaves by a link

	// links of heddle's in workloads' namespaces, of which nothing else would tell
	leftoverLinks map[datapath.LinkKey]bool
	searched      bool // for what an earlier daemon left
	// with a filter, beside the host; nil before the first
	underlays atomic.Pointer[[]datapath.NS]

	settings *settingsWatch
	names    *nameWatch // nil before the first namespace of heddle's
	egress   egress
}

// New prepares access. Nothing is opened before it is needed, but for some descriptors that are
// kept.
func New(cfg Config) *Kernel {
	places := netns.Places{Host: cfg.Host, Named: cmp.Or(cfg.Netns, netns.Run)}
	if cfg.WireGuard == nil {
		program, _ := os.Executable() // without one, starting tells
		cfg.WireGuard = []string{program, "wireguard"}
	}
	room, tables := newNotifications(), nft.NewTables(places)
	k := &Kernel{
		Host:          hostinfo.New(places, tables, cfg.WireGuard),
		Tables:        tables,
		Sockets:       sockdiag.New(places),
		places:        places,
		wireguard:     cfg.WireGuard,
		own:           map[string]*namespace{},
		guests:        map[datapath.NS]*namespace{},
		foreign:       map[string]uint64{},
		leftoverLinks: map[datapath.LinkKey]bool{},

		notifications: room,
		foreignNamespaces: &foreignNamespaces{
			places: places, news: room,
			changers: changers{tables: tables, seen: map[string]time.Time{}},
		},
		settings: newSettingsWatch(room),
	}
	k.links = rtnl.NewWriter(func(ns datapath.NS) (*rtnl.Conn, error) {
		n, err := k.in(ns)
		if err != nil {
			return nil, err
		}
		return n.Conn, nil
	}, cfg.WireGuard)
	k.egress = egress{tables, k.settings, func() (*rtnl.Conn, error) {
		n, err := k.hostNamespace()
		if err != nil {
			return nil, err
		}
		return n.Conn, nil
	}}
	return k
}

// Close closes what is open. The kernel's objects stay.
func (k *Kernel) Close() {
	k.CloseForeign()
	k.spare.Drop()
	k.settings.close()
	for name, n := range k.own {
		n.close()
		delete(k.own, name)
	}
	if k.host != nil {
		k.host.close()
		k.host = nil
	}
	if k.names != nil {
		k.names.close()
		k.names = nil
	}
	k.Tables.Close()
}

// Apply does one operation. An error is a *datapath.Error when its cause is known;
// any other means that the kernel is not as it was read, and should be read again.
func (k *Kernel) Apply(ctx context.Context, op datapath.Op) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if trace.IsEnabled() {
		defer trace.StartRegion(ctx, fmt.Sprintf("%T", op)).End()
	}
	err := k.apply(op)
	if err == nil || datapath.FaultOf(err) != "" {
		return err
	}
	if errors.Is(err, unix.EPERM) {
		return datapath.Errorf(datapath.Denied, "%s: %w; heddle needs root (CAP_NET_ADMIN)", op,
			err)
	}
	return fmt.Errorf("%s: %w", op, err)
}

// ApplyEntries does operations on forwarding and neighbour entries, no two of them on the same,
// many at once. The Nth error is of the Nth operation, and like one of Apply.
func (k *Kernel) ApplyEntries(ctx context.Context, ops []datapath.Op) []error {
	defer trace.StartRegion(ctx, "datapath entries").End()
	return k.links.ApplyEntries(ops, func(op datapath.Op) error { return k.Apply(ctx, op) })
}

func (k *Kernel) apply(op datapath.Op) error {
	switch op := op.(type) {
	case datapath.SetFilter, datapath.AddAllow, datapath.DelAllow:
		return k.applyFilter(op)
	case datapath.DelFilter:
		return rtnl.Gone(k.applyFilter(op))
	case datapath.SetEgress:
		return k.egress.set(op.Egress)
	case datapath.DelEgress:
		return k.egress.del()
	case datapath.SetPublishedPorts:
		return k.setPublishedPorts(op)
	case datapath.DelPublishedPorts:
		none := datapath.PublishedPorts{NS: op.NS}
		return rtnl.Gone(k.setPublishedPorts(datapath.SetPublishedPorts{
			PublishedPorts: none, Workload: true, Service: true,
		}))
	case datapath.SetNamespace:
		return k.setNamespace(op.Namespace)
	case datapath.DelNamespace:
		return k.delNamespace(op.Name)
	case datapath.AddLink:
		return k.writeLink(op.Link, k.links.AddLink)
	case datapath.SetLink:
		return k.writeLink(op.Link, k.links.SetLink)
	case datapath.UpLink:
		return k.explainPort(op.Link, k.links.UpLink(op.Link))
	case datapath.SetSourceGuard:
		return k.setSourceGuard(op.SourceGuard)
	case datapath.DelSourceGuard:
		return rtnl.Gone(k.delSourceGuard(op.SourceGuard))
	}
	return k.links.Apply(op)
}
