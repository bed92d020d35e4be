// Command heddle is the whole of heddle in one binary: the daemon that runs on every node,
// and the verbs that ask it. Each verb has a file of its own. It is one thing because each verb is
// little more than its flags, and all share how flags are read and rows are printed.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	config, _ := os.UserConfigDir() // a service has none, and no contexts
	c := &cli{in: os.Stdin, out: os.Stdout, err: os.Stderr, env: os.Getenv, now: time.Now}
	c.target.contexts = contexts(config)
	code := runAs(ctx, c, os.Args[0], os.Args[1:])
	stop()
	os.Exit(code)
}

// cli is the process as the verbs see it. A verb is a function that takes it, in a
// file of its name.
type cli struct {
	in       io.Reader
	out, err io.Writer
	env      func(string) string
	now      func() time.Time
	target   target
}

// Exit codes.
const (
	exitFailed = 1
	exitUsage  = 2
)

// run executes one command line and returns the exit code.
func (c *cli) run(ctx context.Context, args []string) int {
	root := c.root()
	root.SetArgs(args)
	c.warnOfRepeatedFlags(root, args)
	defer c.target.hangUp()
	err := root.ExecuteContext(ctx)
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
			err = errors.New("interrupted; what the daemon had begun, it ends or takes back")
		}
	}
	c.report(err)
	return code
}

// report prints an error, or each of several, on a line of its own.
func (c *cli) report(err error) {
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range many.Unwrap() {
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

// printf writes to stdout, its arguments as printable text. A reader that went away ends the
// process by SIGPIPE.
func (c *cli) printf(format string, args ...any) {
	fmt.Fprintf(c.out, format, printables(args)...)
}

func (c *cli) root() *cobra.Command {
	root := group("heddle", "Overlay networks for the workloads of any Linux hosts",
		daemonCmd(c), versionCmd(c), initCmd(c), joinCmd(c), leaveCmd(c), statusCmd(c),
		doctorCmd(c), traceCmd(c), eventsCmd(c), tokenCmd(c), nodeCmd(c), recoverCmd(c),
		backupCmd(c), restoreCmd(c), addressCmd(c),
		networkCmd(c), serviceCmd(c), updateCmd(c), attachCmd(c), detachCmd(c), endpointCmd(c),
		resolveCmd(c), runCmd(c), caCmd(c), keyCmd(c), wireguardCmd(c),
		unlockCmd(c), unlockKeyCmd(c), contextCmd(c), dialStdioCmd(c),
		dashboardCmd(c), supportBundleCmd(c), cniCmd(c), podmanCmd(c), swarmCmd(c))
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetIn(c.in)
	root.SetOut(c.out)
	root.SetErr(c.err)
	root.SetFlagErrorFunc(flagError)
	root.Version = thisVersion().String()
	root.SetVersionTemplate("{{.Version}}\n")
	c.target.env = c.env
	c.target.flags(root.PersistentFlags())
	c.target.complete(root)
	return root
}

// group is a command that only has others below it. Alone it prints its help.
func group(name, short string, subs ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use: name, Short: short,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return unknownVerb(cmd, args)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error { return cmd.Help() },
	}
	cmd.AddCommand(subs...)
	return cmd
}

// ask makes one call to the daemon. What takes longer than a second is said on stderr.
func ask[T any](
	c *cli, cmd *cobra.Command, call func(context.Context, *local.Client) (T, error),
) (T, error) {
	client, err := c.target.daemon(cmd.Context())
	if err != nil {
		var nothing T
		return nothing, err
	}
	if stale, _ := cmd.Flags().GetBool(staleFlag); stale {
		told := false
		client.Stale = func(held overlay.Copy) {
			if !told { // once for all that is read
				c.noteStale(held)
			}
			told = true
		}
	}
	w := c.startWaiter()
	defer w.stop()
	client.Waiting = w.say
	return call(cmd.Context(), client)
}

// send is ask for a call that takes one request.
func send[In, Out any](
	c *cli, cmd *cobra.Command, call func(*local.Client, context.Context, In) (Out, error), r In,
) (Out, error) {
	return ask(c, cmd, func(ctx context.Context, cl *local.Client) (Out, error) {
		return call(cl, ctx, r)
	})
}

// none is for calls that answer nothing.
type none struct{}

// askAll makes a call for each of the arguments. It tells what failed by the argument, and goes on.
func (c *cli) askAll(
	cmd *cobra.Command, args []string,
	call func(ctx context.Context, cl *local.Client, arg string) error,
) error {
	failed := false
	for _, arg := range args {
		_, err := ask(c, cmd, func(ctx context.Context, cl *local.Client) (none, error) {
			return none{}, call(ctx, cl, arg)
		})
		if err == nil {
			continue
		}
		if cmd.Context().Err() != nil {
			return err
		}
		if failed = true; len(args) > 1 && !strings.Contains(err.Error(), arg) {
			err = fmt.Errorf("%s: %w", arg, err)
		}
		c.report(err)
	}
	if failed {
		return &exitError{code: exitFailed}
	}
	return nil
}
