package main

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/sshdial"
)

// contextRow is a named daemon.
type contextRow struct {
	Name    string
	Host    string
	Current bool
}

func contextCmd(c *cli) *cobra.Command {
	show := &cobra.Command{Use: "show", Short: "Print the name of the context in use", Args: noArgs}
	show.RunE = func(*cobra.Command, []string) error {
		name, err := c.target.contextInUse()
		if err == nil {
			c.printf("%s\n", name)
		}
		return err
	}
	use := &cobra.Command{
		Use: "use NAME", Short: "Ask a context's daemon from now on", Args: oneArg("NAME"),
		Long: `Ask a context's daemon from now on; "default" is this host's own. What says whom to ask otherwise
goes before it: flags, then HEDDLE_HOST and HEDDLE_SOCKET, then HEDDLE_CONTEXT.`,
	}
	use.RunE = func(_ *cobra.Command, args []string) error {
		err := c.target.contexts.use(args[0])
		if err == nil {
			c.printf("%s\n", args[0])
		}
		return err
	}
	return group("context", "Manage names for the daemons that are asked from here",
		contextCreate(c), contextLs(c), use, show, contextRm(c))
}

func contextCreate(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME --host URL", Short: "Give a daemon a name", Args: oneArg("NAME"),
		Example:               "  heddle context create lab --host ssh://ada@n1.example",
		DisableFlagsInUseLine: true,
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if c.target.host == "" {
			return usagef(cmd, "context create needs a host; add --host ssh://user@host")
		}
		if _, err := sshdial.Parse("--host", c.target.host); err != nil {
			return usage(cmd, err)
		}
		err := c.target.contexts.add(args[0], c.target.host)
		if err == nil {
			c.printf("%s\n", args[0])
		}
		return err
	}
	return cmd
}

func contextLs(c *cli) *cobra.Command {
	var f format
	var quiet bool
	cmd := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List contexts; * is the one in use",
		Args: noArgs,
	}
	parsed(cmd.Flags(), &f, "format", "table|json|TEMPLATE",
		"print a table, a JSON array, or each row by a Go template", parseFormat)
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print names alone")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		rows, missing := c.target.rows()
		var err error
		switch {
		case quiet:
			for _, r := range rows {
				c.printf("%s\n", r.Name)
			}
		case f.json || f.tmpl != nil:
			err = printRows(cmd, f, rows)
		default:
			err = printTable(c, rows, []column[contextRow]{
				text("NAME", func(r contextRow) string {
					if r.Current {
						return r.Name + " *"
					}
					return r.Name
				}),
				text("HOST", func(r contextRow) string { return r.Host }),
			}, shorten)
		}
		return cmp.Or(missing, err)
	}
	return cmd
}

func contextRm(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "rm NAME...", Aliases: []string{"remove"}, Short: "Forget contexts",
		Args: someArgs("NAME"),
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "also the one in use")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		for _, name := range args {
			if err := c.target.contexts.remove(name, force); err != nil {
				return err
			}
			c.printf("%s\n", name)
		}
		return nil
	}
	return cmd
}

// rows are all contexts, this host first. What has a damaged file is told.
func (t *target) rows() (rows []contextRow, err error) {
	inUse, err := t.contextInUse()
	if err != nil {
		return nil, err
	}
	for _, name := range append([]string{thisHost}, t.contexts.names()...) {
		host, failed := t.contextHost(name)
		if failed != nil {
			err = errors.Join(err, failed)
			continue
		}
		rows = append(rows, contextRow{name, host.String(), inUse == name})
	}
	return rows, err
}
