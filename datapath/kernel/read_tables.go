package kernel

import (
	"github.com/heddle-net/heddle/datapath"
)

// readTables reads the tables of the host or of one of heddle's namespaces.
func (r *reader) readTables(ns datapath.NS, n *namespace) error {
	c, err := r.k.nftConn(n)
	if err != nil {
		return err
	}
	observed, err := c.ReadTables(ns, r.want.tables[ns])
	if err != nil {
		return err
	}

	for kind, t := range observed {
		r.state.Tables[datapath.TableKey{NS: ns, Kind: kind}] = t
	}
	if _, isUnderlay := observed[datapath.Allowlist{}.Kind()]; isUnderlay {
		r.k.recordUnderlay(ns)
	}
	return nil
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
		r.state.SourceGuards[row.Key()] = row
	}
	return err
}
