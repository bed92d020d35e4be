package kernel

import (
	"fmt"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// readFilters reads the VTEP allowlists of the host and of the namespaces that should have one.
func (r *reader) readFilters(want []datapath.Filter) error {
	resolver := map[datapath.NS]bool{{}: true}
	for _, f := range want {
		if name, own := netns.OwnName(f.NS); own && r.k.own[name] != nil {
			resolver[f.NS] = true
		}
	}
	for ns := range resolver {
		file, err := r.k.namespaceFile(ns)
		if err != nil {
			return err
		}
		f, exists, err := r.k.Tables.Filter(file)
		if err != nil {
			return fmt.Errorf("failed to read the VTEP allowlist of %s: %w", ns, err)
		}
		if exists {
			r.k.recordUnderlay(ns)
			r.s.Filters[ns] = f
		}
	}
	return nil
}

// readAllPublishedPorts reads the published ports and egress IPs of the host and of each network's
// namespace.
func (r *reader) readAllPublishedPorts() error {
	read := func(ns datapath.NS, n *namespace) error {
		c, err := r.k.nftConn(n)
		if err != nil {
			return err
		}
		have, err := c.PublishedPorts()
		switch {
		case datapath.FaultOf(err) == datapath.Unsupported: // reported when a port is published
		case err != nil:
			return fmt.Errorf("failed to read the published ports of %s: %w", ns, err)
		case have != datapath.PublishedPortsState{}:
			r.s.PublishedPorts[ns] = have
		}
		return r.readEgressIPs(ns, n)
	}
	for name, h := range r.k.own {
		ns := datapath.Namespace{Name: name}.NS()
		if _, wanted := r.want.namespaces[name]; wanted && !r.want.exclusive[ns] {
			continue // a workload's namespace
		}
		if err := read(ns, h); err != nil {
			return err
		}
	}
	return read(datapath.NS{}, r.k.host)
}

// readSourceGuards reads the source guards of a namespace. A guard that differs from the desired
// one is reported as allowing nothing.
func (r *reader) readSourceGuards(ns datapath.NS, n *namespace) error {
	c, err := r.k.nftConn(n)
	if err != nil {
		return err
	}
	guards, err := c.SourceGuards()
	for port, have := range guards {
		row := datapath.SourceGuard{NS: ns, Link: port}
		if want := r.want.guards[row.Key()]; want != nil {
			if l, err := completeGuard(n, *want); err == nil && have.Matches(l) {
				row = *want
			}
		}
		r.s.SourceGuards[row.Key()] = row
	}
	return err
}
