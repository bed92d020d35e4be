package main

import (
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func hookCmd(c *cli) *cobra.Command {
	run := &cobra.Command{
		Use: "run NAME", Short: "Run a hook now, and print its arguments, output and result", Args: oneArg("NAME"),
		Long: `Run this manager's /etc/heddle/hooks/NAME as the Raft leader does: in the daemon,
with the values of the label heddle.hook.NAME of the nodes that serve. The hook
makes its real changes. The command exits with 1 if the hook fails. Any manager
can become the leader, so run this on each of them.`,
		Example: `  heddle hook run dns`,
	}
	run.RunE = func(cmd *cobra.Command, args []string) error {
		result, err := send(c, cmd, (*local.Client).RunHook, args[0])
		if err != nil {
			return err
		}

		if len(result.Command) > 0 {
			c.printf("+ %s\n", strings.Join(result.Command, " "))
		}
		for line := range strings.Lines(result.Output) {
			c.printf("%s\n", strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "  "))
		}
		if result.Error != "" {
			return overlay.Errorf(overlay.Internal, "hook %s failed: %s", args[0], result.Error)
		}
		c.printf("hook %s succeeded\n", args[0])
		return nil
	}
	return group("hook", "Test the hooks that point DNS or a provider's address at live nodes", run)
}

// formatAnnounced says which hooks have announced a node in their last successful run, and when.
func (c *cli) formatAnnounced(r overlay.NodeRow) string {
	var hooks []string
	for _, name := range slices.Sorted(maps.Keys(r.Hooks)) {
		if at := r.Hooks[name].Announced; !at.IsZero() {
			hooks = append(hooks, name+" "+c.since(at))
		}
	}
	return strings.Join(hooks, ", ")
}
