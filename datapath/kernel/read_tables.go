package kernel

import (
	"github.com/heddle-net/heddle/datapath"
)

// readTables reads the tables of the host or of one of heddle's namespaces.
func (r *reader) readTables(ns datapath.NS, n *namespace) error {
	conn, err := r.k.nftConn(n)
	if err != nil {
		return err
	}
	observed, err := conn.ReadTables(ns, r.want.tables[ns])
	if err != nil {
		return err
	}

	for kind, table := range observed {
		r.state.Tables[datapath.TableKey{NS: ns, Kind: kind}] = table
	}
	if _, isUnderlay := observed[datapath.Allowlist{}.Kind()]; isUnderlay {
		r.k.recordUnderlay(ns)
	}
	return nil
}

// readSourceGuards reads the source guards of a namespace. A guard that differs from the desired
// one is reported as allowing nothing.
func (r *reader) readSourceGuards(ns datapath.NS, n *namespace) error {
	conn, err := r.k.nftConn(n)
	if err != nil {
		return err
	}

	guards, err := conn.SourceGuards()
	for port, observed := range guards {
		row := datapath.SourceGuard{NS: ns, Link: port}
		if want := r.want.guards[row.Key()]; want != nil {
			complete, err := completeGuard(n, *want)
			if err == nil && observed.Matches(complete) {
				row = *want
			}
		}
		r.state.SourceGuards[row.Key()] = row
	}
	return err
}
