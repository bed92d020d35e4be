package nft

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// table is an nftables table that is always written as a whole. Every rule carries text in its
// comment, which shows whether the installed table is up to date: a replaced rule loses its
// comment.
type table struct {
	name   string
	bridge bool   // family bridge instead of inet
	text   string // identifies everything that the rules depend on
	chains []chain
	sets   []tableSet // the sets and maps that the rules use
}

// tableSet is a set with its initial elements. Its Table is set when it is written.
type tableSet struct {
	set      *nftables.Set
	elements []nftables.SetElement
}

type chain struct {
	name     string
	kind     nftables.ChainType
	hook     *nftables.ChainHook // nil for a regular chain
	priority nftables.ChainPriority
	rules    [][]expr.Any
}

// natChain and filterChain return base chains of those types.
func natChain(
	name string, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...[]expr.Any,
) chain {
	return chain{name, nftables.ChainTypeNAT, hook, priority, rules}
}

func filterChain(
	name string, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...[]expr.Any,
) chain {
	return chain{name, nftables.ChainTypeFilter, hook, priority, rules}
}

func (t table) comment(chain, rule int) string {
	return fmt.Sprintf("heddle %s %d.%d", t.text, chain, rule)
}

func (t table) nft() *nftables.Table {
	if t.bridge {
		return &nftables.Table{Name: t.name, Family: nftables.TableFamilyBridge}
	}
	return &nftables.Table{Name: t.name, Family: nftables.TableFamilyINet}
}

// write replaces the table in one transaction.
func (t table) write(c *nftables.Conn) error {
	exists, err := t.exists(c)
	if err != nil {
		return err
	}
	nt := t.nft()
	if exists { // avoid a needless deletion, which delays closing the socket by about 10 ms
		if err := t.checkOwned(c); err != nil {
			return err
		}
		c.DelTable(nt)
	}
	c.AddTable(nt)
	for _, s := range t.sets {
		s.set.Table = nt
		if err := c.AddSet(s.set, s.elements); err != nil {
			return fmt.Errorf("failed to add a set to table %s: %w", t.name, err)
		}
	}
	for i, ch := range t.chains {
		nc := &nftables.Chain{Name: ch.name, Table: nt}
		if ch.hook != nil {
			nc.Type, nc.Hooknum, nc.Priority = ch.kind, ch.hook, &ch.priority
		}
		c.AddChain(nc)
		for j, exprs := range ch.rules {
			c.AddRule(&nftables.Rule{
				Table: nt, Chain: nc, Exprs: exprs, UserData: userdata.AppendString(
					nil, userdata.TypeComment, t.comment(i, j)),
			})
		}
	}
	return explainUnsupported(c.Flush())
}

// comments returns the comments of the installed rules in chain order, or nil if the chains are not
// as expected.
func (t table) comments(c *nftables.Conn) ([]string, error) {
	all, err := c.ListChainsOfTableFamily(t.nft().Family)
	if err != nil {
		return nil, explainUnsupported(fmt.Errorf("failed to list chains: %w", err))
	}
	exists := map[string]*nftables.Chain{}
	for _, ch := range all {
		if ch.Table.Name == t.name {
			exists[ch.Name] = ch
		}
	}
	if len(exists) != len(t.chains) {
		return nil, nil
	}
	out := []string{}
	for _, ch := range t.chains {
		installed := exists[ch.name]
		if installed == nil || ch.hook != nil && (installed.Hooknum == nil || *installed.Hooknum != *ch.hook ||
			installed.Priority == nil || *installed.Priority != ch.priority) {
			return nil, nil
		}
		rules, err := c.GetRules(t.nft(), installed)
		if err != nil {
			return nil, fmt.Errorf("failed to list rules: %w", err)
		}
		for _, r := range rules {
			comment, _ := userdata.GetString(r.UserData, userdata.TypeComment)
			out = append(out, comment)
		}
	}
	return out, nil
}

// isCurrent reports whether the installed table is up to date.
func (t table) isCurrent(c *nftables.Conn) (bool, error) {
	got, err := t.comments(c)
	if err != nil || got == nil {
		return false, err
	}
	for i, ch := range t.chains {
		for j := range ch.rules {
			if len(got) == 0 || got[0] != t.comment(i, j) {
				return false, nil
			}
			got = got[1:]
		}
	}
	return len(got) == 0, nil
}

// exists reports whether a table of this name exists, whoever created it.
func (t table) exists(c *nftables.Conn) (bool, error) {
	tables, err := c.ListTablesOfFamily(t.nft().Family)
	if err != nil {
		return false, explainUnsupported(fmt.Errorf("failed to list tables: %w", err))
	}
	for _, o := range tables {
		if o.Name == t.name {
			return true, nil
		}
	}
	return false, nil
}

// checkOwned returns an error if the installed table has rules, but none that heddle wrote.
func (t table) checkOwned(c *nftables.Conn) error {
	exists, err := t.exists(c)
	if err != nil || !exists {
		return err
	}
	chains, err := c.ListChainsOfTableFamily(t.nft().Family)
	if err != nil {
		return fmt.Errorf("failed to list chains: %w", err)
	}
	rules := 0
	for _, ch := range chains {
		if ch.Table.Name != t.name {
			continue
		}
		list, err := c.GetRules(t.nft(), ch)
		if err != nil {
			return fmt.Errorf("failed to list rules: %w", err)
		}
		for _, r := range list {
			rules++
			if comment, _ := userdata.GetString(r.UserData, userdata.TypeComment); len(
				comment) > 7 && comment[:7] == "heddle " {
				return nil
			}
		}
	}
	if rules == 0 {
		return nil
	}
	return datapath.Errorf(datapath.Foreign, "nftables table `inet %s` was not created by heddle; rename it, or remove it with `nft delete table inet %s`", t.name, t.name)
}

// remove deletes the table if it exists. It fails if the table is not heddle's.
func (t table) remove(c *nftables.Conn) error {
	exists, err := t.exists(c)
	if err != nil || !exists {
		return err
	}
	if err := t.checkOwned(c); err != nil {
		return err
	}
	c.DelTable(t.nft())
	return ignoreNotFound(c.Flush())
}

// ignoreNotFound returns nil if err is ENOENT.
func ignoreNotFound(err error) error {
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}
