package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// column is one column of a table. cell returns a row's text, and formats IDs with formatID.
type column[T any] struct {
	header string
	cell   func(row T, formatID func(string) string) string
}

// matcher reports whether a row matches a filter value.
type matcher[T any] func(row T, value string) bool

// list describes a command that lists rows of one type, usually ls.
type list[T any] struct {
	short   string // summary in the help
	id      func(T) string
	fullID  bool // never truncate IDs, because a prefix does not identify a row
	columns []column[T]
	// optional columns follow the others, and are shown only if a row has a value.
	optional []column[T]
	filters  map[string]matcher[T]
	// preload maps a filter key to a function that loads the data it needs. The function runs only
	// if that filter is given.
	preload map[string]func(context.Context, *local.Client) error
}

// command returns an ls command for the list.
func (l list[T]) command(
	c *cli, fetch func(context.Context, *local.Client) ([]T, error),
) *cobra.Command {
	cmd := l.commandWithArgs(c, func(ctx context.Context, cl *local.Client, _ []string) ([]T, error) {
		return fetch(ctx, cl)
	})
	cmd.Use = "ls"
	cmd.Aliases = []string{"list"}
	cmd.Args = noArgs
	return cmd
}

// commandWithArgs returns a command that passes its arguments to fetch. The caller sets its name.
func (l list[T]) commandWithArgs(
	c *cli, fetch func(ctx context.Context, cl *local.Client, args []string) ([]T, error),
) *cobra.Command {
	var f format
	var filters []pair[string]
	var quiet, noTrunc bool
	cmd := &cobra.Command{Short: l.short}

	fs := cmd.Flags()
	valueFlag(fs, &f, "format", "table|json|TEMPLATE",
		"output format: a table, a JSON array, or a Go template applied to each row", parseFormat)
	repeatedFlagP(fs, &filters, "filter", "f", "key=value",
		"filter by "+strings.Join(l.keys(), ", ")+"; a row must match one value of each key, and key!=value excludes",
		l.parseFilter)
	acceptFormatAsFilter(fs)
	l.completeFilter(cmd)
	fs.BoolVarP(&quiet, "quiet", "q", false, "print only IDs")
	fs.BoolVar(&noTrunc, "no-trunc", false, "do not truncate IDs")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		rows, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) ([]T, error) {
			if err := l.preloadFor(ctx, cl, filters); err != nil {
				return nil, err
			}
			return fetch(ctx, cl, args)
		})
		if err != nil && len(rows) == 0 {
			return err
		}
		listErr := err // the list may be incomplete
		rows = slices.DeleteFunc(rows, func(row T) bool { return !l.matches(row, filters) })

		formatID := shortID
		if noTrunc || l.fullID {
			formatID = func(id string) string { return id }
		}
		switch {
		case quiet:
			for _, row := range rows {
				c.printf("%s\n", formatID(l.id(row)))
			}
		case f.isDefault():
			err = printTable(c, rows, l.columnsFor(rows), formatID)
		default:
			err = printRows(cmd, f, rows)
		}
		return cmp.Or(listErr, err)
	}
	return cmd
}

func shortID(id string) string { return id[:min(len(id), 12)] }

func (l list[T]) keys() []string { return slices.Sorted(maps.Keys(l.filters)) }

// columnsFor returns the columns of a table of rows.
func (l list[T]) columnsFor(rows []T) []column[T] {
	columns := slices.Clip(l.columns)
	for _, col := range l.optional {
		if slices.ContainsFunc(rows, func(row T) bool { return col.cell(row, shortID) != "" }) {
			columns = append(columns, col)
		}
	}
	return columns
}

// completeFilter registers shell completion for the keys of --filter.
func (l list[T]) completeFilter(cmd *cobra.Command) {
	var keys []string
	for _, k := range l.keys() {
		keys = append(keys, k+"=")
	}
	const flags = cobra.ShellCompDirectiveNoSpace | cobra.ShellCompDirectiveNoFileComp
	_ = cmd.RegisterFlagCompletionFunc("filter", cobra.FixedCompletions(keys, flags)) // the flag exists
}

func (l list[T]) parseFilter(option, s string) (pair[string], error) {
	k, v, ok := strings.Cut(s, "=")
	if !ok {
		return pair[string]{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: expected key=value, such as id=VALUE", option, s)
	}
	if l.filters[strings.TrimSuffix(k, "!")] == nil {
		return pair[string]{}, overlay.Errorf(overlay.Invalid, "unknown %s key %q; use %s",
			option, k, strings.Join(l.keys(), ", "))
	}
	return pair[string]{k, v}, nil
}

// preloadFor loads the data that the given filters need.
func (l list[T]) preloadFor(ctx context.Context, cl *local.Client, filters []pair[string]) error {
	for key, load := range l.preload {
		hasKey := func(f pair[string]) bool { return strings.TrimSuffix(f.key, "!") == key }
		if !slices.ContainsFunc(filters, hasKey) {
			continue
		}
		if err := load(ctx, cl); err != nil {
			return err
		}
	}
	return nil
}

// matches reports whether row matches at least one value of each filter key, and no negated (!=)
// value.
func (l list[T]) matches(row T, filters []pair[string]) bool {
	matched := map[string]bool{}
	for _, f := range filters {
		if key, negated := strings.CutSuffix(f.key, "!"); negated {
			if l.filters[key](row, f.value) {
				return false
			}
			continue
		}
		matched[f.key] = matched[f.key] || l.filters[f.key](row, f.value)
	}

	for _, ok := range matched {
		if !ok {
			return false
		}
	}
	return true
}

func printTable[T any](c *cli, rows []T, columns []column[T], formatID func(string) string) error {
	var b bytes.Buffer // tabwriter would make one write per cell
	table := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
	useColor := c.usesColor()
	addLine := func(cellOf func(column[T]) string) {
		var cells []string
		for _, col := range columns {
			cell := printable(cellOf(col))
			if useColor && stateColumns[col.header] {
				cell = colorize(cell)
			}
			cells = append(cells, cell)
		}
		fmt.Fprintln(table, strings.Join(cells, "\t"))
	}

	addLine(func(col column[T]) string { return col.header })
	for _, row := range rows {
		addLine(func(col column[T]) string { return col.cell(row, formatID) })
	}

	_ = table.Flush() // writes to a buffer cannot fail
	_, err := b.WriteTo(c.out)
	return err
}

// text returns a column that is never truncated.
func text[T any](header string, cell func(T) string) column[T] {
	return column[T]{
		header: header,
		cell:   func(row T, _ func(string) string) string { return cell(row) },
	}
}

// idColumn returns a column of IDs, which are truncated unless --no-trunc is given.
func idColumn[T any](header string, cell func(T) string) column[T] {
	return column[T]{
		header: header,
		cell:   func(row T, formatID func(string) string) string { return formatID(cell(row)) },
	}
}

// prefix, substring and exact return matchers that compare a filter value with one field of a row.
func prefix[T any](field func(T) string) matcher[T] {
	return func(row T, v string) bool { return v != "" && strings.HasPrefix(field(row), v) }
}

func substring[T any](field func(T) string) matcher[T] {
	return func(row T, v string) bool { return strings.Contains(field(row), v) }
}

func exact[T any](field func(T) string) matcher[T] {
	return func(row T, v string) bool { return field(row) == v }
}

// nameOrID matches an object's name or a prefix of its ID.
func nameOrID[T any](field func(T) (id, name string)) matcher[T] {
	return func(row T, v string) bool {
		id, name := field(row)
		return isNameOrID(v, id, name)
	}
}

// isNameOrID reports whether ref is an object's name or a prefix of its ID.
func isNameOrID(ref, id, name string) bool {
	return ref == name || (ref != "" && strings.HasPrefix(id, ref))
}

// hasLabel matches KEY or KEY=VALUE.
func hasLabel[T any](field func(T) map[string]string) matcher[T] {
	return func(row T, v string) bool {
		k, want, hasValue := strings.Cut(v, "=")
		got, ok := field(row)[k]
		return ok && (!hasValue || got == want)
	}
}
