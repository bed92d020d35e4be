package kernel

import (
	"fmt"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// readFilters reads the host's filter, and those of namespaces where one is wanted.
func (r *reader) readFilters(want []datapath.Filter) error {
	places := map[datapath.NS]bool{{}: true}
	for _, f := range want {
		if name, own := netns.OwnName(f.NS); own && r.k.own[name] != nil {
			places[f.NS] = true
		}
	}
	for ns := range places {
		file, err := r.k.file(ns)
		if err != nil {
			return err
		}
		f, there, err := r.k.Tables.Filter(file)
		if err != nil {
			return fmt.Errorf("read filter of %s: %w", ns, err)
		}
		if there {
			r.k.noteUnderlay(ns)
			r.s.Filters[ns] = f
		}
	}
	return nil
}

// readAllPublishedPorts reads the host's published ports, and those of overlays' namespaces.
func (r *reader) readAllPublishedPorts() error {
	read := func(ns datapath.NS, n *namespace) error {
		c, err := r.k.rulesIn(n)
		if err != nil {
			return err
		}
		is, err := c.PublishedPorts()
		switch {
		case datapath.FaultOf(err) == datapath.Unsupported: // whoever wants it learns of it
		case err != nil:
			return fmt.Errorf("read the entrance of %s: %w", ns, err)
		case is != datapath.PublishedPortsState{}:
			r.s.PublishedPorts[ns] = is
		}
		return nil
	}
	for name, h := range r.k.own {
		ns := datapath.Namespace{Name: name}.NS()
		if _, wanted := r.want.namespaces[name]; wanted && !r.want.near[ns] {
			continue // a workload's
		}
		if err := read(ns, h); err != nil {
			return err
		}
	}
	return read(datapath.NS{}, r.k.host)
}

// readSourceGuards reads what guards are there. One that is not as it would be written allows
// nothing.
func (r *reader) readSourceGuards(ns datapath.NS, n *namespace) error {
	c, err := r.k.rulesIn(n)
	if err != nil {
		return err
	}
	guards, err := c.SourceGuards()
	for port, is := range guards {
		row := datapath.SourceGuard{NS: ns, Link: port}
		if want := r.want.locks[row.Key()]; want != nil {
			if l, err := withLinkMAC(n, *want); err == nil && is.Stands(l) {
				row = *want
			}
		}
		r.s.SourceGuards[row.Key()] = row
	}
	return err
}
