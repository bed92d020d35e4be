package kernel

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// readShapers fills in the shapers of the links that were read from a namespace. It lists the qdiscs
// only if a link has one of the right kind.
func (r *reader) readShapers(ns datapath.NS, conn *rtnl.Conn, links []rtnl.Link) error {
	if !slices.ContainsFunc(links, func(l rtnl.Link) bool { return l.MayHaveShaper() }) {
		return nil
	}

	qdiscs, err := conn.Shapers()
	for _, link := range links {
		key := datapath.LinkKey{NS: ns, Name: link.Name}
		row, ok := r.state.Links[key]
		if !ok {
			continue
		}

		row.Shaper = qdiscs[link.Index].Shaper
		if want := r.want.links[key]; want != nil && want.Shaper.Same(row.Shaper) {
			row.Shaper = want.Shaper
		}
		r.state.Links[key] = row
	}
	return err
}
