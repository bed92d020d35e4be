package datapathtest

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
)

// EditTables applies edit to each of c's tables of one type. It copies the list of tables, which an
// earlier Config may share.
func EditTables[T datapath.Table](c *datapath.Config, edit func(*T)) {
	c.Tables = slices.Clone(c.Tables)
	for i, t := range c.Tables {
		if t, ok := t.(T); ok {
			edit(&t)
			c.Tables[i] = t
		}
	}
}

// EditTable is like EditTables, but only for the table in one namespace.
func EditTable[T datapath.Table](c *datapath.Config, ns datapath.NS, edit func(*T)) {
	EditTables(c, func(t *T) {
		if (*t).At().NS == ns {
			edit(t)
		}
	})
}

// Allowlist returns the first VTEP allowlist of c, which must have one.
func Allowlist(c datapath.Config) datapath.Allowlist {
	return datapath.TablesOf[datapath.Allowlist](&c)[0]
}

// Remove returns the operation that removes a table.
func Remove(t datapath.Table) datapath.Op { return datapath.DelTable{TableKey: datapath.KeyOf(t)} }
