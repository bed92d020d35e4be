// Command heddle is the daemon that runs on every node, and the CLI that controls it. When invoked
// under a plugin's name, it also acts as the CNI, netavark or Docker Swarm plugin.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	configDir, _ := os.UserConfigDir() // fails under a service manager, which needs no contexts
	c := &cli{in: os.Stdin, out: os.Stdout, err: os.Stderr, env: os.Getenv, now: time.Now}
	c.target.contexts = contexts(configDir)

	code := runAs(ctx, c, os.Args[0], os.Args[1:])
	stop()
	os.Exit(code)
}

// cli holds the process's streams, environment and clock, so that tests can replace them.
type cli struct {
	in       io.Reader
	out, err io.Writer
	env      func(string) string
	now      func() time.Time
	target   target

	warned []string // see warnEach
}

// Exit codes.
const (
	exitFailed = 1
	exitUsage  = 2
	exitDrift  = 3 // `apply --dry-run` found changes to make
)

// run executes one command line and returns the exit code.
func (c *cli) run(ctx context.Context, args []string) int {
	root := c.root()
	root.SetArgs(args)
	c.warnAboutRepeatedFlags(root, args)
	defer c.target.close()

	err := refuseHelpTopic(root, args)
	if err == nil {
		err = root.ExecuteContext(c.withSSH(ctx))
	}
	if err == nil {
		return 0
	}

	code := exitFailed
	switch e := err.(type) {
	case *usageError:
		code = exitUsage
	case *exitError:
		code = e.code
		if e.err == nil {
			return code
		}
	default:
		if ctx.Err() != nil {
			err = errors.New("interrupted; the daemon will finish or roll back the operation")
		}
	}

	c.report(err)
	return code
}

// report prints an error to stderr, with one line for each joined error.
func (c *cli) report(err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range joined.Unwrap() {
			c.report(e)
		}
		return
	}
	c.note("%s", err)
}

// note prints one line on stderr.
func (c *cli) note(format string, args ...any) {
	s := fmt.Sprintf(format, args...)
	fmt.Fprintf(c.err, "heddle: %s\n", printable(strings.TrimSpace(s)))
}

// noteEach prints each of the daemon's notes on stderr, unless the command has --quiet.
func (c *cli) noteEach(cmd *cobra.Command, notes []string) {
	if quiet, _ := cmd.Flags().GetBool("quiet"); quiet {
		return
	}
	for _, note := range notes {
		c.note("note: %s", note)
	}
}

// warnEach prints on stderr each warning that the command has not printed yet.
func (c *cli) warnEach(warnings []string) {
	for _, warning := range warnings {
		if !slices.Contains(c.warned, warning) {
			c.warned = append(c.warned, warning)
			c.note("warning: %s", warning)
		}
	}
}

// printf writes to stdout, escaping control characters in its arguments. Write errors are ignored,
// because a closed pipe ends the process with SIGPIPE.
func (c *cli) printf(format string, args ...any) {
	fmt.Fprintf(c.out, format, printables(args)...)
}

func (c *cli) root() *cobra.Command {
	root := group("heddle", "Multi-host networking for containers, VMs and processes on Linux")
	root.Long = root.Short + `

Get started, as root:
  heddle init                   create a cluster, and print the join command
  heddle network create shop    create an overlay network on all hosts
  docker run --network shop …   connect a container to it
  heddle doctor                 find problems, and print their fixes

"heddle help labels" lists the labels, endpoint options and x-heddle keys.

Manual: https://github.com/heddle-net/heddle#documentation

The Linux packages also install the manual in /usr/share/doc/heddle, and a man
page for each command, as in "man heddle-attach".`
	addHelpGroup(root, "cluster", "Cluster Commands:",
		initCmd(c), joinCmd(c), leaveCmd(c), nodeCmd(c), tokenCmd(c), updateCmd(c), applyCmd(c), exportCmd(c))
	addHelpGroup(root, "network", "Network Commands:",
		networkCmd(c), serviceCmd(c), addressCmd(c), egressCmd(c), hookCmd(c), policyCmd(c))
	addHelpGroup(root, "workload", "Workload Commands:",
		attachCmd(c), detachCmd(c), runCmd(c), rolloutCmd(c), endpointCmd(c), deviceCmd(c))
	addHelpGroup(root, "runtime", "Container Runtime Commands:",
		cniCmd(c), dockerCmd(c), podmanCmd(c), swarmCmd(c))
	addHelpGroup(root, "troubleshooting", "Monitoring and Troubleshooting Commands:",
		statusCmd(c), doctorCmd(c), traceCmd(c), flowsCmd(c), resolveCmd(c), eventsCmd(c), dashboardCmd(c),
		supportBundleCmd(c))
	addHelpGroup(root, "security", "Security Commands:",
		caCmd(c), keyCmd(c), unlockCmd(c), unlockKeyCmd(c))
	addHelpGroup(root, "recovery", "Backup and Recovery Commands:",
		backupCmd(c), restoreCmd(c), recoverCmd(c))
	addHelpGroup(root, "other", "Other Commands:",
		daemonCmd(c), contextCmd(c), versionCmd(c), wireguardCmd(c), dialStdioCmd(c))

	root.AddCommand(labelsTopic())
	root.SetHelpCommandGroupID("other")
	root.SetCompletionCommandGroupID("other")

	root.SilenceErrors = true
	root.SilenceUsage = true
	root.SetIn(c.in)
	root.SetOut(c.out)
	root.SetErr(c.err)
	root.SetFlagErrorFunc(flagError)
	printUsage := root.UsageFunc()
	root.SetUsageFunc(func(cmd *cobra.Command) error {
		plainSwitches(cmd.LocalFlags())
		return printUsage(cmd)
	})
	root.Version = thisVersion().String()
	root.SetVersionTemplate("{{.Version}}\n")

	c.target.env = c.env
	c.target.flags(root.PersistentFlags())
	c.target.complete(root)
	return root
}

// addHelpGroup adds commands to root and lists them under title in its help.
func addHelpGroup(root *cobra.Command, id, title string, cmds ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: id, Title: title})
	for _, cmd := range cmds {
		cmd.GroupID = id
	}
	root.AddCommand(cmds...)
}

// group returns a command that only contains subcommands. Without arguments, it prints its help.
func group(name, short string, subs ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use: name, Short: short,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return unknownCommand(cmd, args)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return cmd.Help() },
	}
	cmd.AddCommand(subs...)
	return cmd
}
