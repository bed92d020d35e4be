package main

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/overlay/mismatch"
)

// contextRow is a named daemon.
type contextRow struct {
	Name    string
	Host    string
	Current bool
}

func contextCmd(c *cli) *cobra.Command {
	return group("context", "Manage contexts (named connections to daemons)",
		contextCreateCmd(c), contextLsCmd(c), contextUseCmd(c), contextShowCmd(c), contextRmCmd(c))
}

func contextShowCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "show", Short: "Print the name of the current context", Args: noArgs}
	cmd.RunE = func(*cobra.Command, []string) error {
		name, err := c.target.contextInUse()
		if err != nil {
			return err
		}
		c.printf("%s\n", name)
		return nil
	}
	return cmd
}

func contextUseCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "use NAME", Short: "Set the current context", Args: oneArg("NAME"),
		Long: `Set the context that later commands use. The context "default" is this host's
daemon.

These override the current context, in order of precedence: the flags --host,
--socket and --context; HEDDLE_HOST and HEDDLE_SOCKET; HEDDLE_CONTEXT.`,
	}

	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if err := c.target.contexts.use(args[0]); err != nil {
			return err
		}
		c.printf("%s\n", args[0])
		return nil
	}
	return cmd
}

func contextCreateCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME --host URL", Short: "Create a context", Args: oneArg("NAME"),
		Example:               "  heddle context create lab --host ssh://ada@n1.example",
		DisableFlagsInUseLine: true,
	}
	addIfNotExists(cmd, "context")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if c.target.host == "" {
			return usagef(cmd, "context create requires --host, such as --host ssh://user@host")
		}
		host, err := sshdial.Parse("--host", c.target.host)
		if err != nil {
			return usage(cmd, err)
		}

		err = c.target.contexts.add(args[0], c.target.host)
		if overlay.KindOf(err) == overlay.Exists && ifNotExists(cmd) {
			err = c.matchContext(args[0], host)
		}
		if err != nil {
			return err
		}
		c.printf("%s\n", args[0])
		return nil
	}
	return cmd
}

// matchContext returns an error unless an existing context has the given host.
func (c *cli) matchContext(name string, want sshdial.Host) error {
	have, err := c.target.contexts.host(name)
	if err != nil {
		return err
	}

	var differences mismatch.List
	mismatch.Value(&differences, "--host", have.String(), want.String())
	if err := differences.Err("context "+name, "remove it with `heddle context rm "+name+"`"); err != nil {
		return err
	}
	c.noteUnchanged("context " + name)
	return nil
}

var contextColumns = []column[contextRow]{
	text("NAME", func(r contextRow) string {
		if r.Current {
			return r.Name + " *"
		}
		return r.Name
	}),
	text("HOST", func(r contextRow) string { return r.Host }),
}

func contextLsCmd(c *cli) *cobra.Command {
	var f format
	var quiet bool
	cmd := &cobra.Command{
		Use: "ls", Aliases: []string{"list"}, Short: "List contexts (* marks the current one)",
		Args: noArgs,
	}

	valueFlagP(cmd.Flags(), &f, "format", "f", "table|json|TEMPLATE",
		"output format: a table, a JSON array, or a Go template applied to each row", parseFormat)
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print only context names")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		rows, listErr := c.target.rows()
		var err error
		switch {
		case quiet:
			for _, r := range rows {
				c.printf("%s\n", r.Name)
			}
		case f.isDefault():
			err = printTable(c, rows, contextColumns, shortID)
		default:
			err = printRows(cmd, f, rows)
		}
		return cmp.Or(listErr, err)
	}
	return cmd
}

func contextRmCmd(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "rm NAME...", Aliases: []string{"remove"}, Short: "Remove one or more contexts",
		Args: someArgs("NAME"),
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "remove a context even if it is the current one")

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

// rows returns all contexts, starting with the default one. Contexts whose files are corrupt are
// reported in err.
func (t *target) rows() (rows []contextRow, err error) {
	inUse, err := t.contextInUse()
	if err != nil {
		return nil, err
	}

	for _, name := range append([]string{defaultContext}, t.contexts.names()...) {
		host, hostErr := t.contextHost(name)
		if hostErr != nil {
			err = errors.Join(err, hostErr)
			continue
		}
		rows = append(rows, contextRow{Name: name, Host: host.String(), Current: name == inUse})
	}
	return rows, err
}
