package tracked

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// NAT replaces a source port with one from the same range, which has this many.
const (
	lowPorts      = 511   // 1 to 511
	reservedPorts = 424   // 600 to 1023
	ordinaryPorts = 64512 // from 1024
)

// Pool is the source ports that NAT can use from one address to one destination.
type Pool struct {
	Proto string
	From  netip.Addr
	To    netip.AddrPort
	Size  int
}

// poolOf returns the pool from which a flow has its source port, if it has one.
func poolOf(f conntrack.Flow) (_ Pool, ok bool) {
	p := Pool{Proto: f.Frontend.Proto, From: f.ReplyDest.Addr(), To: f.Backend}
	switch port := f.ReplyDest.Port(); {
	case p.Proto == "" || p.From == f.Source.Addr():
		return p, false
	case port >= 1024:
		p.Size = ordinaryPorts
	case port >= 600:
		p.Size = reservedPorts
	case port < 512:
		p.Size = lowPorts
	}
	return p, p.Size > 0
}

// highMark returns the usage at which ports are freed. The kernel tries only a few hundred ports for
// each connection, so it starts to fail before all are taken.
func highMark(size int) int { return size * 3 / 4 }

// Usage counts the entries that hold ports of a Pool.
type Usage struct{ InUse, HalfClosed, Closed int }

// excess returns how many half-closed entries to delete. Some always stay: if so few are left, they are
// not what fills the pool, and they probably await a reply.
func (u Usage) excess(size int) int {
	if u.InUse < highMark(size) {
		return 0
	}
	lowMark, spared := size*5/8, size/16
	return max(0, min(u.InUse-lowMark, u.HalfClosed-spared))
}

// SourcePorts returns the usage of the pools in a namespace. It returns
// none if the table is too small to fill one.
func (h Host) SourcePorts(c *datapath.Config, ns datapath.NS) (map[Pool]Usage, error) {
	if h.count(ns) < highMark(reservedPorts) {
		return nil, nil
	}

	pools, isOurs := map[Pool]Usage{}, ownFlows(c, ns)
	err := h.each(ns, conntrack.WithSNAT(), func(f conntrack.Flow) {
		p, ok := poolOf(f)
		if !ok {
			return
		}

		u := pools[p]
		u.InUse++
		if f.IsClosed() {
			u.Closed++
		} else if f.IsKeptHalfClosed() && isOurs(f) {
			u.HalfClosed++
		}
		pools[p] = u
	})
	return pools, err
}

// ownFlows returns a function that tells heddle's flows from those of other software on the host.
func ownFlows(c *datapath.Config, ns datapath.NS) func(conntrack.Flow) bool {
	uplinks := c.UplinkPools()
	return func(f conntrack.Flow) bool {
		return ns != hostNS || datapath.AnyContains(uplinks, f.Source.Addr()) || datapath.AnyContains(uplinks, f.Backend.Addr())
	}
}

// free deletes the evictions of a pool, and returns their number.
func (h Host) free(c *datapath.Config, ns datapath.NS, pool Pool, excess int) (freed int, pending bool, err error) {
	var holders []holder
	isOurs := ownFlows(c, ns)
	err = h.each(ns, conntrack.WithSNAT(), func(f conntrack.Flow) {
		if p, _ := poolOf(f); p == pool {
			holders = append(holders, holder{Flow: f, evictable: f.IsKeptHalfClosed() && isOurs(f)})
		}
	})
	if err != nil {
		return 0, false, err
	}

	evicted, pending := evictions(holders, excess)
	return len(evicted), pending, h.delete(c, ns, evicted)
}

func (h Host) delete(c *datapath.Config, ns datapath.NS, flows []conntrack.Flow) (err error) {
	table := conntrack.Table{NS: ns, Uplinks: c.UplinkPools()}
	if table.Conn, err = h.dial(ns); err != nil {
		return err
	}
	defer table.Conn.Close()
	if table.Host, err = h.dial(hostNS); err != nil {
		return err
	}
	defer table.Host.Close()
	return table.Delete(flows)
}
