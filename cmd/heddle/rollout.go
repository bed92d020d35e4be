package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout"
)

func rolloutCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rollout [SERVICE...]", Short: "Deploy a Compose file without losing requests",
		Long: `Deploy the named services of a Compose file, or all of them.

For each service that has changed, the command starts the new containers and
waits until Docker and heddle report them ready. It then takes the old ones out
of DNS and load balancing, lets their connections finish, and removes them.

It first prints its plan on stderr, and warns about risks such as a second, empty
database. On a terminal, it then leaves ten seconds for Ctrl-C.

With "x-heddle: {hosts: [n1, n2], stack: true}" in the file, the command also
creates the project's encrypted networks, virtual IPs and published ports, and
applies deploy.labels and a restart policy. With or without that, it sends the
relative files and directories that the hosts lack.

If a new container fails, the command prints its log, removes it, and exits
with 1 while the old version keeps running. After an interruption, run it again.

A service with a fixed name, address or host port, or with a writable volume, is
replaced only with --allow-downtime, or if it sets deploy.update_config.order.

--down removes the project's containers, sent files, networks and heddle
services from all hosts. It keeps all volumes and images. To roll back, run the
command with the earlier file.

The command needs Docker Compose on this machine. It deploys to the hosts that
the file lists in x-heddle, and --hosts selects among them. For a file without
x-heddle, it deploys to --hosts, or else to the host of the selected daemon.`,
		Example: `  heddle rollout
  heddle rollout web --hosts n1,n2,deploy@n3
  heddle rollout -f production.yaml --pull always
  heddle rollout --status
  heddle rollout --down --dry-run`,
	}

	o := rollout.Options{Timeouts: rollout.Timeouts{Ready: 5 * time.Minute, Drain: 30 * time.Second}}
	var project composeFlags
	fs := cmd.Flags()
	repeatedFlagP(fs, &project.files, "file", "f", "path", "Compose file, or - for stdin", nonEmpty)
	valueFlagP(fs, &project.name, "project-name", "p", "name", "name of the Compose project", nonEmpty)
	repeatedFlag(fs, &project.profiles, "profile", "name", "Compose profile to enable", nonEmpty)
	repeatedFlag(fs, &project.envFiles, "env-file", "path", "file with variables for the Compose file", nonEmpty)
	listFlag(fs, &o.Hosts, "hosts", "list", "SSH hosts to deploy to in turn, as [user@]host[:port]", sshdial.ParseName)
	trimmedFlag(fs, &o.Pull, "pull", "policy", "when to pull images: always, missing or never (default: pull_policy)", parsePullPolicy)
	repeatedFlag(fs, &o.Send, "send", "path", "config, secret or bind mount of the project to send in place of the hosts' own copies", parseProjectPath)
	fs.BoolVar(&o.Build, "build", false, "build images even if they exist")
	fs.BoolVar(&o.Recreate, "force-recreate", false, "replace unchanged containers too, except those of jobs that are not named")
	wantsDown := fs.Bool("down", false, "remove the project from the hosts, but keep all volumes")
	fs.BoolVar(&o.DryRun, "dry-run", false, "check the hosts and print the steps, but change nothing")
	fs.BoolVar(&o.AllowDowntime, "allow-downtime", false, "use stop-first for each service that cannot run twice")
	fs.BoolVar(&o.Strict, "strict", false, "refuse a rollout that has a risk, instead of warning")
	trimmedFlag(fs, &o.Ready, "timeout", "time", "how long a new container may take to become ready (default 5m)", parseTimeout)
	trimmedFlag(fs, &o.Drain, "drain-timeout", "time", "how long busy connections may delay the stop signal (default 30s)", parseTimeout)
	wantsStatus := fs.Bool("status", false, "print which version runs where, and change nothing")
	var f format
	valueFlag(fs, &f, "format", "table|json|TEMPLATE",
		"output format of --status: a table, a JSON array, or a Go template applied to each row", parseFormat)
	isRemoteEnd := fs.Bool("stdio", false, "serve a rollout that runs on another machine")
	fs.Lookup("stdio").Hidden = true

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *isRemoteEnd {
			return c.serveRollout(cmd.Context())
		}
		if o.Ready == 0 {
			return usagef(cmd, "invalid --timeout 0: a rollout must wait for its containers")
		}
		if fs.Changed("format") && !*wantsStatus {
			return usagef(cmd, "cannot use --format without --status")
		}
		if *wantsStatus && slices.ContainsFunc([]string{"build", "pull", "dry-run", "allow-downtime", "strict"}, fs.Changed) {
			return usagef(cmd, "cannot use --status with --build, --pull or --dry-run, nor with --allow-downtime or --strict")
		}
		if *wantsStatus && fs.Changed("send") {
			return usagef(cmd, "cannot use --status with --send")
		}
		if *wantsStatus && o.Recreate {
			return usagef(cmd, "cannot use --status with --force-recreate")
		}
		if *wantsDown && (len(args) > 0 || slices.ContainsFunc([]string{"status", "force-recreate", "build", "pull", "send"}, fs.Changed)) {
			return usagef(cmd, "cannot use --down with a service, --status, --force-recreate, --build, --pull or --send; to remove one service, give it `scale: 0`")
		}
		if err := c.selectRolloutHosts(cmd, &o); err != nil {
			return err
		}
		if err := project.apply(&o, c.in); err != nil {
			return err
		}
		o.Services, o.Command = args, append([]string{"heddle"}, os.Args[1:]...)
		switch {
		case *wantsStatus:
			return c.rolloutStatus(cmd, o, f)
		case *wantsDown:
			return c.rollOut(cmd.Context(), o, func(ctx context.Context, o rollout.Options) ([]rollout.Replica, error) {
				return nil, rollout.Down(ctx, o)
			})
		}
		return c.rollOut(cmd.Context(), o, rollout.Run)
	}
	return cmd
}

// composeFlags are Compose's own flags for selecting a project.
type composeFlags struct {
	name                      string
	files, profiles, envFiles []string
}

func (f composeFlags) apply(o *rollout.Options, stdin io.Reader) (err error) {
	add := func(flag string, values ...string) {
		for _, value := range values {
			o.Compose.Flags = append(o.Compose.Flags, flag+"="+value)
		}
	}
	o.Compose.Files = f.files
	add("--profile", f.profiles...)
	add("--env-file", f.envFiles...)
	if f.name != "" {
		add("--project-name", f.name)
	}

	if slices.Contains(f.files, "-") {
		o.Compose.Stdin, err = io.ReadAll(stdin)
	}
	return err
}

func parseProjectPath(option, s string) (string, error) {
	s, err := nonEmpty(option, s)
	return filepath.ToSlash(filepath.Clean(s)), err
}

func parsePullPolicy(option, s string) (string, error) {
	if !slices.Contains([]string{"always", "missing", "never"}, s) {
		return "", overlay.Errorf(overlay.Invalid, "invalid %s %q: expected always, missing or never", option, s)
	}
	return s, nil
}

// selectRolloutHosts treats a daemon that the command line names like --hosts. One from the environment or
// the current context is only the default.
func (c *cli) selectRolloutHosts(cmd *cobra.Command, o *rollout.Options) error {
	o.SelectedHost = func() (sshdial.Host, error) {
		host, err := c.target.selectedHost()
		if err == nil && host.SSH == "" && runtime.GOOS != "linux" {
			err = usagef(cmd, "cannot deploy to this machine, which does not run Linux; add --hosts")
		}
		return host, err
	}
	if !slices.ContainsFunc([]string{"host", "context", "socket"}, cmd.Flags().Changed) {
		return nil
	}
	if len(o.Hosts) > 0 {
		return usagef(cmd, "cannot use --hosts with --host, --context or --socket")
	}

	host, err := o.SelectedHost()
	o.Hosts = []sshdial.Host{host}
	return err
}

func (c *cli) rollOut(ctx context.Context, o rollout.Options, run func(context.Context, rollout.Options) ([]rollout.Replica, error)) error {
	// A closed pipe must not end the process halfway, and a closed terminal is like Ctrl-C, except under nohup.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	if !signal.Ignored(syscall.SIGHUP) {
		var release func()
		ctx, release = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer release()
	}
	stop := context.AfterFunc(ctx, func() {
		signal.Reset(os.Interrupt)
		c.note("cleaning up; press Ctrl-C again to exit now")
	})
	defer stop()

	var selectionErr error // it has an exit code of its own
	selectedHost := o.SelectedHost
	o.SelectedHost = func() (host sshdial.Host, _ error) {
		host, selectionErr = selectedHost()
		return host, selectionErr
	}
	o.Progress = func(line string) { c.printf("%s\n", strings.TrimSpace(line)) }
	o.Note = func(line string) { c.note("%s", line) }
	o.Suggest = func(lines []string) {
		c.printEdits("to resolve the above, add these lines at the end of the Compose file:", lines)
	}
	if isTerminal(c.err) {
		o.RiskPause = 10 * time.Second
	}
	replicas, err := run(ctx, o)
	if err == nil || selectionErr != nil {
		return selectionErr
	}

	c.reportWithLogs(err)
	if lines := rollout.LinesToAdd(err); lines != nil {
		c.printEdits("to continue, add these lines to the Compose file:", lines)
	}
	return &exitError{code: exitFailed, err: c.printReplicas(replicas, false)}
}

// printEdits prints a part of a file without the prefix of a note, so that it can be pasted.
func (c *cli) printEdits(heading string, lines []string) {
	c.note("%s", heading)
	for _, line := range lines {
		fmt.Fprintln(c.err, printable(line))
	}
}

func (c *cli) rolloutStatus(cmd *cobra.Command, o rollout.Options, f format) error {
	o.Progress = func(line string) { c.note("%s", line) }
	replicas, statusErr := rollout.Status(cmd.Context(), o)

	var err error
	if f.isDefault() {
		err = c.printReplicas(replicas, true)
	} else if len(replicas) > 0 {
		err = printRows(cmd, f, replicas)
	}
	if statusErr == nil {
		return err
	}
	c.report(statusErr)
	return &exitError{code: exitFailed, err: err}
}

func (c *cli) printReplicas(replicas []rollout.Replica, withImageID bool) error {
	table := tabwriter.NewWriter(c.out, 0, 0, 3, ' ', 0)
	printRow := func(cells ...string) {
		if !withImageID {
			cells = cells[:len(cells)-1]
		}
		for i, cell := range cells {
			cells[i] = printable(cmp.Or(cell, "-"))
		}
		fmt.Fprintln(table, strings.Join(cells, "\t"))
	}

	if len(replicas) > 0 {
		printRow("HOST", "SERVICE", "VERSION", "STATE", "CONTAINER", "IMAGE", "IMAGE ID")
	}
	for _, r := range replicas {
		printRow(r.Host, r.Service, r.Version, r.State, r.Container, r.Image, fmt.Sprintf("%.12s", strings.TrimPrefix(r.ImageID, "sha256:")))
	}
	return table.Flush()
}

// reportWithLogs is like report, but follows the failure of a container with its log.
func (c *cli) reportWithLogs(err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, e := range joined.Unwrap() {
			c.reportWithLogs(e)
		}
		return
	}

	c.report(err)
	if failure, ok := errors.AsType[*rollout.ContainerError](err); ok {
		for line := range strings.Lines(failure.Log) {
			line = strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "    ")
			fmt.Fprintf(c.err, "  %s | %.1000s\n", printable(failure.Name), printable(line))
		}
	}
}
