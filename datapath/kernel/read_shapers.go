package kernel

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// readShapers fills in the shapers of the links that were read from a namespace. It lists the qdiscs
// only if a link has one of the right kind.
func (r *reader) readShapers(ns datapath.NS, h *rtnl.Conn, links []rtnl.Link) error {
	if !slices.ContainsFunc(links, func(l rtnl.Link) bool { return l.MayHaveShaper() }) {
		return nil
	}

	qdiscs, err := h.Shapers()
	for _, l := range links {
		key := datapath.LinkKey{NS: ns, Name: l.Name}
		row, known := r.state.Links[key]
		if !known {
			continue
		}
		row.Shaper = qdiscs[l.Index].Shaper
		if want := r.want.links[key]; want != nil && want.Shaper.Same(row.Shaper) {
			row.Shaper = want.Shaper
		}
		r.state.Links[key] = row
	}
	return err
}

// decodeQdisc reports changes to the root qdiscs in heddle's namespaces.
func (w *watcher) decodeQdisc(b []byte, gone bool) []datapath.Event {
	q, ok := rtnl.ParseRootQdisc(b)
	if !ok || w.ns == (datapath.NS{}) || w.links[q.Index].Name == "" {
		return nil
	}
	e := datapath.ShaperEvent{Link: datapath.LinkKey{NS: w.ns, Name: w.links[q.Index].Name}}
	if !gone {
		e.Shaper = q.Shaper
	}
	return []datapath.Event{e}
}
