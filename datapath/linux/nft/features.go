package nft

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/datapath"
)

// features lists every type of datapath.Table, with the nftables tables that implement it.
var features = []feature{
	oneTable(allowlistTable, allowlistRules),
	oneTable(deviceTable, deviceProxyRules),
	oneTable(clampTable, clampRules),
	oneTable(egressIPTable, egressIPRules),
	oneTable(interimTable, interimPortRules),
	oneTable(masqueradedTable, masqueradedClientRules),
	oneTable(multicastTable, multicastRules),
	oneTable(proofTable, proofRules),
	severalTables(renderGateway, guestsTable, gatewayTable),
	severalTables(renderPolicy, policyRoutedTable, policyBridgedTable, blockedTable),
	severalTables(renderPublishedPorts, ingressNodesTable, workloadsTable, servicesTable),
}

// feature turns one type of datapath.Table into nftables tables.
type feature struct {
	kind datapath.TableKind
	ids  []tableID // in the order in which they are written
	// render fills in one empty table for each of ids. It may reuse parts of the previous versions.
	render func(want datapath.Table, tables []*table, previous map[tableID]*table) error
}

func severalTables[T datapath.Table](render func(T, []*table, map[tableID]*table) error, ids ...tableID) feature {
	var zero T
	return feature{zero.Kind(), ids, func(want datapath.Table, tables []*table, previous map[tableID]*table) error {
		return render(want.(T), tables, previous)
	}}
}

func oneTable[T datapath.Table](id tableID, fill func(*table, T)) feature {
	return severalTables(func(want T, tables []*table, _ map[tableID]*table) error {
		fill(tables[0], want)
		return nil
	}, id)
}

func featureOf(kind datapath.TableKind) (feature, error) {
	i := slices.IndexFunc(features, func(f feature) bool { return f.kind == kind })
	if i < 0 {
		return feature{}, fmt.Errorf("no nftables rules implement the %s; add them to features in package nft", kind.Name)
	}
	return features[i], nil
}

// tablesFor returns the encoded tables of a feature. If want is nil, they have no chains.
func (c *Conn) tablesFor(f feature, want datapath.Table) ([]*table, error) {
	tables := make([]*table, len(f.ids))
	for i, id := range f.ids {
		tables[i] = newTable(id)
	}
	if want == nil {
		return tables, nil
	}

	if err := f.render(want, tables, c.installed); err != nil {
		return nil, err
	}
	for _, t := range tables {
		if err := t.encode(); err != nil {
			return nil, err
		}
	}
	return tables, nil
}

// SetTable writes the nftables tables of want, each in one transaction, and reports whether that
// changed anything.
func (c *Conn) SetTable(want datapath.Table) (changed bool, err error) {
	return c.setTables(datapath.KeyOf(want), want)
}

// DelTable deletes the nftables tables of one kind.
func (c *Conn) DelTable(key datapath.TableKey) error {
	if key.Kind == (datapath.PublishedPorts{}).Kind() {
		c.flowsMatch = nil
	}
	_, err := c.setTables(key, nil)
	return err
}

func (c *Conn) setTables(key datapath.TableKey, want datapath.Table) (changed bool, err error) {
	f, err := featureOf(key.Kind)
	if err != nil {
		return false, err
	}
	tables, err := c.tablesFor(f, want)
	if err != nil {
		return false, err
	}

	delete(c.written, f.kind)
	for _, t := range tables {
		wrote, err := c.reconcile(t, key.NS)
		changed = changed || wrote
		if err != nil {
			return changed, err
		}
	}
	if want != nil {
		c.written[f.kind] = want
	}
	return changed, nil
}

// reconcile writes the encoded table t and remembers it, so that the next update needs no read.
func (c *Conn) reconcile(t *table, ns datapath.NS) (changed bool, err error) {
	if prev := c.installed[t.tableID]; prev != nil {
		next := t.over(prev)
		if next.equal(prev) {
			prev.policyClasses = next.policyClasses // their counts may differ
			return false, nil
		}
		if len(next.chains) > 0 && prev.exists {
			err := c.transact(next.update(prev)...)
			if err == nil {
				c.remember(next)
			}
			if err == nil || c.wasNotSent(err) {
				return err == nil, t.writeError(err)
			}
			// Another process has changed the table since it was last read.
		}
		delete(c.installed, t.tableID)
	}

	prev, err := c.readTable(t.tableID)
	if err != nil {
		return false, err
	}
	if prev.foreign && ns == (datapath.NS{}) { // other namespaces are heddle's alone
		if len(t.chains) == 0 {
			return false, nil
		}
		return false, foreignError(t.tableID)
	}

	next := t.over(prev)
	changed = !next.equal(prev)
	if err := c.write(next, prev); err != nil {
		return false, err
	}
	c.remember(next)
	return changed, nil
}

func (c *Conn) remember(t *table) {
	t.dropRules()
	t.exists = len(t.chains) > 0
	c.installed[t.tableID] = t
	delete(c.altered, t.tableID)
}

// ReadTables returns the observed state of the namespace ns, as datapath.State holds it: for each
// kind, the Table that its nftables tables implement, or nil if they implement none. The candidates are
// the one that was last written, and the one in want.
func (c *Conn) ReadTables(ns datapath.NS, want []datapath.Table) (map[datapath.TableKind]datapath.Table, error) {
	wanted := map[datapath.TableKind]datapath.Table{}
	for _, t := range want {
		wanted[t.Kind()] = t
	}

	// Some kinds share a table name, so those that are expected get the first claim to it.
	isExpected := func(f feature) bool { return wanted[f.kind] != nil || c.written[f.kind] != nil }
	expected := slices.DeleteFunc(slices.Clone(features), func(f feature) bool { return !isExpected(f) })
	others := slices.DeleteFunc(slices.Clone(features), isExpected)

	observed, claimed := map[datapath.TableKind]datapath.Table{}, map[tableID]bool{}
	for _, f := range append(expected, others...) {
		if slices.ContainsFunc(f.ids, func(id tableID) bool { return claimed[id] }) {
			continue
		}
		for _, id := range f.ids {
			claimed[id] = true
		}

		t, exists, err := c.observe(f, ns, wanted[f.kind])
		if err != nil {
			return nil, err
		}
		if exists {
			observed[f.kind] = t
		}
	}
	return observed, nil
}

// observe reads the tables of one feature.
func (c *Conn) observe(f feature, ns datapath.NS, want datapath.Table) (_ datapath.Table, exists bool, err error) {
	found, unchanged := make([]*table, len(f.ids)), true
	for i, id := range f.ids {
		if found[i], err = c.readOwnTable(id, ns); err != nil {
			return nil, false, err
		}
		exists = exists || found[i].exists

		cached := c.installed[id]
		if cached != nil && !cached.equal(found[i]) {
			delete(c.installed, id)
			c.altered[id] = true
			c.flowsMatch = nil // flows may have started without their translation
		}
		unchanged = unchanged && c.installed[id] != nil
	}

	if last := c.written[f.kind]; last != nil && unchanged {
		return last, !datapath.IsEmpty(last), nil
	}
	delete(c.written, f.kind)
	if want != nil && c.adopt(f, want, found) {
		return want, !datapath.IsEmpty(want), nil
	}
	return nil, exists, nil
}

// readOwnTable is like readTable, but a table that heddle cannot have or must not touch is missing.
// Writing it reports the cause.
func (c *Conn) readOwnTable(id tableID, ns datapath.NS) (*table, error) {
	t, err := c.readTable(id)
	if isUnsupported(err) || err == nil && t.foreign && ns == (datapath.NS{}) {
		return newTable(id), nil
	}
	return t, err
}

// adopt reports whether writing want would leave the installed tables as they are, as after a restart.
// If so, it remembers them.
func (c *Conn) adopt(f feature, want datapath.Table, installed []*table) bool {
	tables, err := c.tablesFor(f, want)
	if err != nil {
		return false // SetTable reports it
	}
	for i, t := range tables {
		if tables[i] = t.over(installed[i]); !tables[i].equal(installed[i]) {
			return false
		}
	}

	for _, t := range tables {
		c.remember(t)
	}
	c.written[f.kind] = want
	return true
}
