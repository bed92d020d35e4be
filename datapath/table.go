package datapath

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Table is the desired state of one feature's nftables rules in one namespace, such as a [Policy] or
// [Multicast]. Package nft turns it into one or a few nftables tables. Implementations are values,
// and are immutable once they are part of a Config. Key: (NS, Kind).
type Table interface {
	At() LinkKey // the namespace
	For() Owner
	Kind() TableKind
}

// TableKind describes one type of Table.
type TableKind struct {
	Name  string // for messages
	Label string // the key in Drift's result, which metrics and `heddle doctor` report
	Stage Stage
}

// Stage says when Diff writes a table. Within a stage, tables are written in the order of
// Config.Tables, except that the host's tables of the first stage precede all namespaces.
type Stage uint8

const (
	// BeforeLinks is for rules that a workload's first packet must meet. They are removed only after
	// the links.
	BeforeLinks Stage = iota
	// AfterGuards is for rules that depend on the marks that source guards set.
	AfterGuards
	// AfterRoutes is for rules that attract traffic, and so need their destinations to be reachable.
	AfterRoutes
)

// Protects reports whether links must stay down in a namespace that lacks a table of this stage.
func (s Stage) Protects() bool { return s != AfterRoutes }

// TableKey is the key of a Table.
type TableKey struct {
	NS   NS
	Kind TableKind
}

// KeyOf returns the key of a table.
func KeyOf(t Table) TableKey { return TableKey{t.At().NS, t.Kind()} }

func (k TableKey) String() string { return k.Kind.Name + " of " + k.NS.String() }

// TablesOf returns the tables of one type.
func TablesOf[T Table](c *Config) []T {
	var all []T
	for _, t := range c.Tables {
		if t, ok := t.(T); ok {
			all = append(all, t)
		}
	}
	return all
}

// TableIn returns a namespace's table of one type, if it has one.
func TableIn[T Table](c *Config, ns NS) (table T, ok bool) {
	for _, t := range c.Tables {
		if t, ok := t.(T); ok && t.At().NS == ns {
			return t, true
		}
	}
	return table, false
}

// PutTable adds a table to a Config under construction, or replaces the one with the same key.
func (c *Config) PutTable(t Table) {
	key := KeyOf(t)
	if i := slices.IndexFunc(c.Tables, func(o Table) bool { return KeyOf(o) == key }); i >= 0 {
		c.Tables[i] = t
		return
	}
	c.Tables = append(c.Tables, t)
}

// A Table may implement any of these.
type (
	// largeTable is for a table that is too large to compare by reflection in every pass.
	largeTable interface{ equal(other Table) bool }
	// emptyTable is for a table that a Config may list although it needs no rules.
	emptyTable interface{ isEmpty() bool }
	// restagedTable is for a table whose stage depends on what it replaces. installed may be nil.
	restagedTable interface{ stageOver(installed Table) Stage }
)

// sameTable reports whether two tables with the same key are equal. Either may be nil.
func sameTable(a, b Table) bool {
	if large, ok := a.(largeTable); ok && b != nil {
		return large.equal(b)
	}
	return reflect.DeepEqual(a, b)
}

// IsEmpty reports whether a table needs no rules. A State does not hold such a table.
func IsEmpty(t Table) bool {
	e, ok := t.(emptyTable)
	return ok && e.isEmpty()
}

// SetTable writes a table.
type SetTable struct{ Table }

func (o SetTable) String() string { return "set " + KeyOf(o.Table).String() }
func (o SetTable) object() string { return o.Kind().Label }

func (o SetTable) apply(s *State) {
	if IsEmpty(o.Table) {
		delete(s.Tables, KeyOf(o.Table))
		return
	}
	s.Tables[KeyOf(o.Table)] = o.Table
}

func (o SetTable) describeObserved(s *State) string {
	_, exists := s.Tables[KeyOf(o.Table)]
	return describeRow(exists, false, "the nftables rules differ")
}

// DelTable removes a table.
type DelTable struct{ TableKey }

// At returns the key of its namespace.
func (o DelTable) At() LinkKey { return LinkKey{NS: o.NS} }

// For returns the empty owner, because tables carry no ownership mark.
func (DelTable) For() Owner { return "" }

func (o DelTable) String() string               { return "delete " + o.TableKey.String() }
func (o DelTable) object() string               { return o.Kind.Label }
func (o DelTable) apply(s *State)               { delete(s.Tables, o.TableKey) }
func (DelTable) describeObserved(*State) string { return notWanted }

// tableChanges holds the operations on tables, by stage.
type tableChanges struct {
	set [AfterRoutes + 1][]Table
	del [AfterRoutes + 1][]TableKey
}

// compareTables finds the tables to write and to remove.
func (d *differ) compareTables() {
	found := 0
	for _, want := range d.want.Tables {
		have, exists := d.have.Tables[KeyOf(want)]
		if exists {
			found++
		}
		if sameTable(have, want) || !exists && IsEmpty(want) {
			continue
		}

		stage := want.Kind().Stage
		if t, ok := want.(restagedTable); ok {
			stage = t.stageOver(have)
		}
		d.tables.set[stage] = append(d.tables.set[stage], want)
	}

	if found < len(d.have.Tables) {
		for _, key := range d.unwantedTables() {
			d.tables.del[key.Kind.Stage] = append(d.tables.del[key.Kind.Stage], key)
		}
	}
}

// unwantedTables returns the tables to remove from the namespaces that remain. The host's come last,
// because a network may rely on them.
func (d *differ) unwantedTables() []TableKey {
	wanted := make(map[TableKey]bool, len(d.want.Tables))
	for _, t := range d.want.Tables {
		wanted[KeyOf(t)] = true
	}

	var keys []TableKey
	for key := range d.have.Tables {
		if !wanted[key] && !d.removedNS[key.NS] {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, func(a, b TableKey) int {
		return cmp.Or(compareNS(b.NS, a.NS), strings.Compare(a.Kind.Name, b.Kind.Name))
	})
	return keys
}

// setTables writes the tables of a stage in the namespaces for which in returns true.
func (d *differ) setTables(stage Stage, in func(NS) bool) {
	for _, t := range d.tables.set[stage] {
		if in(t.At().NS) {
			d.emit(SetTable{t})
		}
	}
}

func onHost(ns NS) bool    { return ns == NS{} }
func notOnHost(ns NS) bool { return ns != NS{} }
func everywhere(NS) bool   { return true }

func (d *differ) delTables(stage Stage) {
	for _, key := range d.tables.del[stage] {
		d.emit(DelTable{key})
	}
}

// tables is the object kind for State.Tables.
var tables = object{
	clone: func(to, from *State) { to.Tables = cloneMap(from.Tables) },
	drift: func(cached, observed *State, counts map[string]uint64) {
		for key, before := range cached.Tables {
			if now, exists := observed.Tables[key]; !exists || !sameTable(before, now) {
				counts[key.Kind.Label]++
			}
		}
		for key := range observed.Tables {
			if _, existed := cached.Tables[key]; !existed {
				counts[key.Kind.Label]++
			}
		}
	},
	lines: func(s *State) (out []string) {
		for key, t := range s.Tables {
			out = append(out, fmt.Sprintf("table %s %.4x", key, sha256.Sum256(fmt.Append(nil, t))))
		}
		return out
	},
}
