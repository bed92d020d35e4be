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

// column is one column of a table. short is a row's text with long IDs cut.
type column[T any] struct {
	head string
	cell func(row T, id func(string) string) string
}

// matcher says whether a row passes a filter's value.
type matcher[T any] func(row T, value string) bool

// list is a verb that lists rows of one type, mostly `ls`.
type list[T any] struct {
	short   string // help
	id      func(T) string
	wholeID bool // its beginning alone names nothing
	columns []column[T]
	filters map[string]matcher[T]
	// what the filter of this key needs; done when it is given
	before map[string]func(context.Context, *local.Client) error
}

// command makes the verb. more may add flags.
func (l list[T]) command(
	c *cli, fetch func(context.Context, *local.Client) ([]T, error),
) *cobra.Command {
	cmd := l.verb(c, func(ctx context.Context, cl *local.Client, _ []string) ([]T, error) {
		return fetch(ctx, cl)
	})
	cmd.Use, cmd.Aliases, cmd.Args = "ls", []string{"list"}, noArgs
	return cmd
}

// verb makes a verb that lists what its arguments name. It has no name yet.
func (l list[T]) verb(
	c *cli, fetch func(ctx context.Context, cl *local.Client, args []string) ([]T, error),
) *cobra.Command {
	var f format
	var filters []pair[string]
	var quiet, whole bool
	cmd := &cobra.Command{Short: l.short}
	parsed(cmd.Flags(), &f, "format", "table|json|TEMPLATE",
		"print a table, a JSON array, or each row by a Go template", parseFormat)
	fs := cmd.Flags()
	repeatedP(fs, &filters, "filter", "f", "key=value", "rows to print, by "+strings.Join(l.keys(),
		", ")+"; values of one key: any, several keys: all; key!=value: all others", l.parseFilter)
	l.completeFilter(cmd)
	fs.BoolVarP(&quiet, "quiet", "q", false, "print IDs alone")
	fs.BoolVar(&whole, "no-trunc", false, "print IDs whole")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		rows, err := ask(c, cmd, func(ctx context.Context, cl *local.Client) ([]T, error) {
			if err := l.prepare(ctx, cl, filters); err != nil {
				return nil, err
			}
			return fetch(ctx, cl, args)
		})
		if err != nil && len(rows) == 0 {
			return err
		}
		missing := err // of the rows
		rows = slices.DeleteFunc(rows, func(row T) bool { return !l.passes(row, filters) })
		id := shorten
		if whole || l.wholeID {
			id = func(s string) string { return s }
		}
		switch {
		case quiet:
			for _, row := range rows {
				c.printf("%s\n", id(l.id(row)))
			}
		case f.json || f.tmpl != nil:
			err = printRows(cmd, f, rows)
		default:
			err = printTable(c, rows, l.columns, id)
		}
		return cmp.Or(missing, err)
	}
	return cmd
}

func shorten(id string) string { return id[:min(len(id), 12)] }

func (l list[T]) keys() []string { return slices.Sorted(maps.Keys(l.filters)) }

// completeFilter has TAB offer the keys of --filter.
func (l list[T]) completeFilter(cmd *cobra.Command) {
	var keys []string
	for _, k := range l.keys() {
		keys = append(keys, k+"=")
	}
	const more = cobra.ShellCompDirectiveNoSpace | cobra.ShellCompDirectiveNoFileComp
	_ = cmd.RegisterFlagCompletionFunc("filter", cobra.FixedCompletions(keys, more)) // it is there
}

func (l list[T]) parseFilter(option, s string) (pair[string], error) {
	k, v, ok := strings.Cut(s, "=")
	if !ok {
		return pair[string]{}, overlay.Errorf(overlay.Invalid,
			"%s %q has no value; write it as id=VALUE", option, s)
	}
	if l.filters[strings.TrimSuffix(k, "!")] == nil {
		return pair[string]{}, overlay.Errorf(overlay.Invalid, "%s %q is unknown here; use %s",
			option, k, strings.Join(l.keys(), ", "))
	}
	return pair[string]{k, v}, nil
}

func (l list[T]) prepare(ctx context.Context, cl *local.Client, filters []pair[string]) error {
	for key, before := range l.before {
		if slices.ContainsFunc(filters, func(f pair[string]) bool {
			return strings.TrimSuffix(f.key, "!") == key
		}) {
			if err := before(ctx, cl); err != nil {
				return err
			}
		}
	}
	return nil
}

// passes: for each key that is given, one of its values must match, and none that stands behind !=.
func (l list[T]) passes(row T, filters []pair[string]) bool {
	hit := map[string]bool{}
	for _, f := range filters {
		if key, not := strings.CutSuffix(f.key, "!"); not {
			if l.filters[key](row, f.value) {
				return false
			}
			continue
		}
		hit[f.key] = hit[f.key] || l.filters[f.key](row, f.value)
	}
	for _, ok := range hit {
		if !ok {
			return false
		}
	}
	return true
}

func printTable[T any](c *cli, rows []T, columns []column[T], id func(string) string) error {
	var b bytes.Buffer // tabwriter writes each cell by itself
	t := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
	colours := coloured(c)
	line := func(cell func(column[T]) string) {
		var cells []string
		for _, col := range columns {
			text := printable(cell(col))
			if colours && stated[col.head] {
				text = painted(text)
			}
			cells = append(cells, text)
		}
		fmt.Fprintln(t, strings.Join(cells, "\t"))
	}
	line(func(col column[T]) string { return col.head })
	for _, row := range rows {
		line(func(col column[T]) string { return col.cell(row, id) })
	}
	_ = t.Flush() // a buffer takes all
	_, err := b.WriteTo(c.out)
	return err
}

// text is a column that needs no cutting.
func text[T any](head string, cell func(T) string) column[T] {
	return column[T]{head, func(row T, _ func(string) string) string { return cell(row) }}
}

// idColumn is a column of IDs.
func idColumn[T any](head string, cell func(T) string) column[T] {
	return column[T]{head, func(row T, id func(string) string) string { return id(cell(row)) }}
}

// prefix, part and exact make matchers of a row's text.
func prefix[T any](of func(T) string) matcher[T] {
	return func(row T, v string) bool { return v != "" && strings.HasPrefix(of(row), v) }
}

func part[T any](of func(T) string) matcher[T] {
	return func(row T, v string) bool { return strings.Contains(of(row), v) }
}

func exact[T any](of func(T) string) matcher[T] {
	return func(row T, v string) bool { return of(row) == v }
}

// named matches a thing's name, or the beginning of its ID.
func named[T any](of func(T) (id, name string)) matcher[T] {
	return func(row T, v string) bool {
		id, name := of(row)
		return name == v || v != "" && strings.HasPrefix(id, v)
	}
}

// labelled matches KEY or KEY=VALUE.
func labelled[T any](of func(T) map[string]string) matcher[T] {
	return func(row T, v string) bool {
		k, want, some := strings.Cut(v, "=")
		got, ok := of(row)[k]
		return ok && (!some || got == want)
	}
}
