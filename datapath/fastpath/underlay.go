package fastpath

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
)

// underlay is the host's part of the second stage. If that is unavailable, Underlay is zero and
// obstacle is the reason.
type underlay struct {
	hostinfo.Underlay
	local      netip.AddrPort
	hops       map[netip.Addr]hostinfo.Hop // by node address; immutable
	exceptions error                       // names the nodes that are limited to the first stage
	obstacle   error
}

// underlayCache holds what has been read from the host, so that only a change causes lookups.
type underlayCache struct {
	hostRead bool             // false if the host may have changed since it was read
	want     *datapath.Config // for which cached is complete
	settings hostinfo.Underlay
	failure  error // of reading settings
	cached   underlay
}

// refresh reads the host if it has changed, and otherwise looks up only new nodes. It reports
// whether cached may have changed.
func (c *underlayCache) refresh(host Host, v view) bool {
	if c.hostRead && (c.want == v.want || haveSameEntries(c.want, v.want)) {
		c.want = v.want
		return false
	}

	local, nodes := tunnelEnds(v.want, v.networks)
	previous := c.cached.hops
	reread := !c.hostRead || local != c.cached.local
	if reread {
		previous = nil
		c.failure = errNoUplinks
		if local.IsValid() {
			c.settings, c.failure = host.Underlay(local)
		}
	}

	// heddle's own changes can disturb a read too, and they cause no notification.
	c.hostRead = !errors.Is(c.failure, ruleset.ErrChanging)
	c.want = v.want
	if c.failure != nil {
		c.cached = underlay{local: local, obstacle: c.failure}
		return reread
	}

	hops := make(map[netip.Addr]hostinfo.Hop, len(nodes))
	var added []netip.Addr
	for _, node := range nodes {
		if hop, has := previous[node]; has {
			hops[node] = hop
		} else {
			added = append(added, node)
		}
	}
	if !reread && len(added) == 0 && len(hops) == len(previous) {
		return false
	}

	found, err := host.Hops(c.settings, added)
	if err != nil {
		c.hostRead = false
		c.cached = underlay{local: local, obstacle: err}
		return true
	}

	maps.Copy(hops, found)
	c.cached = underlay{Underlay: c.settings, local: local, hops: hops}
	c.cached.exceptions, c.cached.obstacle = summarize(nodes, hops)
	return true
}

// summarize describes the nodes that cannot use the second stage: as exceptions if other nodes can,
// and otherwise as an obstacle.
func summarize(nodes []netip.Addr, hops map[netip.Addr]hostinfo.Hop) (exceptions, obstacle error) {
	excluded := slices.DeleteFunc(slices.Clone(nodes), func(n netip.Addr) bool { return hops[n].Obstacle == nil })
	if len(excluded) == 0 {
		return nil, nil
	}

	first := excluded[0]
	switch obstacle := hops[first].Obstacle; {
	case !slices.ContainsFunc(nodes, func(n netip.Addr) bool { return hops[n].Next.IsValid() }):
		return nil, obstacle
	case len(excluded) == 1:
		return fmt.Errorf("except %s: %w", first, obstacle), nil
	default:
		return fmt.Errorf("except %s and %d more: %w", first, len(excluded)-1, obstacle), nil
	}
}

// syncUnderlay enables or disables the second stage, depending on whether the host qualifies.
func (w *worker) syncUnderlay(t *attacher, v view, s scope) underlay {
	changed := w.refresh(w.host, v) || w.cached.local != v.underlay.local
	if !changed && s < periodic && (v.underlay.Index != 0 || v.underlay.obstacle != nil) {
		return v.underlay
	}

	u, err := w.cached, w.cached.obstacle
	if u.local.IsValid() {
		err = cmp.Or(w.host.CheckLegacyTables(), err)
	}
	if err == nil {
		err = t.underlay(u, v.underlay.Index)
	}
	if err != nil {
		u = underlay{local: u.local, obstacle: err}
	}

	if changed || u.Index != v.underlay.Index || fmt.Sprint(err) != fmt.Sprint(v.underlay.obstacle) {
		w.forwarding.setUnderlay(u)
	}
	if u.Index != w.underlayLink && t.detachUnderlays(u.Index) == nil {
		w.underlayLink = u.Index
	}
	return u
}
