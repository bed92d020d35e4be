package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/rollout"
	"github.com/heddle-net/heddle/internal/rollout/hostconn"
	"github.com/heddle-net/heddle/internal/sshdial"
	"github.com/heddle-net/heddle/overlay"
)

func rolloutCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "rollout [SERVICE...]", Short: "Deploy a Compose file without losing requests",
		Long: `Deploy the named services of a Compose file, or all of them.

For each service that has changed, the command starts the new containers and
waits until Docker and heddle find them ready. It then takes the old ones out of
DNS and load balancing, lets their connections finish, and removes them.

If a new container fails, the command prints its log, removes it, and exits
with 1 while the old version serves. After an interruption, run it again.

A service with a fixed name, address or host port, or with a writable volume, is
replaced only if the file sets deploy.update_config.order.

The command needs Docker Compose on this machine. Without --hosts, it deploys to
the host of the selected daemon.`,
		Example: `  heddle rollout
  heddle rollout web --hosts n1,n2,deploy@n3
  heddle rollout -f production.yaml --pull always`,
	}

	o := rollout.Options{Timeouts: rollout.Timeouts{Ready: 5 * time.Minute, Drain: 30 * time.Second}}
	var project composeFlags
	fs := cmd.Flags()
	repeatedFlagP(fs, &project.files, "file", "f", "path", "Compose file, or - for stdin", nonEmpty)
	valueFlagP(fs, &project.name, "project-name", "p", "name", "name of the Compose project", nonEmpty)
	repeatedFlag(fs, &project.profiles, "profile", "name", "Compose profile to enable", nonEmpty)
	repeatedFlag(fs, &project.envFiles, "env-file", "path", "file with variables for the Compose file", nonEmpty)
	listFlag(fs, &o.Hosts, "hosts", "list", "SSH hosts to deploy to in turn, as [user@]host[:port]", parseSSHHost)
	trimmedFlag(fs, &o.Pull, "pull", "policy", "when to pull images: always, missing or never (default: pull_policy)", parsePullPolicy)
	fs.BoolVar(&o.Build, "build", false, "build images even if they exist")
	fs.BoolVar(&o.DryRun, "dry-run", false, "check the hosts and print the steps, but change nothing")
	trimmedFlag(fs, &o.Ready, "timeout", "time", "how long a new container may take to become ready (default 5m)", parseTimeout)
	trimmedFlag(fs, &o.Drain, "drain-timeout", "time", "how long busy connections may delay the stop signal (default 30s)", parseTimeout)
	isRemoteEnd := fs.Bool("stdio", false, "serve a rollout that runs on another machine")
	fs.Lookup("stdio").Hidden = true

	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if *isRemoteEnd {
			return c.serveRollout(cmd.Context())
		}
		if o.Ready == 0 {
			return usagef(cmd, "invalid --timeout 0: a rollout must wait for its containers")
		}
		if o.Hosts, err = c.rolloutHosts(cmd, o.Hosts); err != nil {
			return err
		}
		if err := project.apply(&o, c.in); err != nil {
			return err
		}
		o.Services = args
		return c.rollOut(cmd.Context(), o)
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
	add("--file", f.files...)
	add("--profile", f.profiles...)
	add("--env-file", f.envFiles...)
	if f.name != "" {
		add("--project-name", f.name)
	}

	o.ProjectDir, err = filepath.Abs(filepath.Dir(cmp.Or(f.files...)))
	if err == nil && slices.Contains(f.files, "-") {
		o.Compose.Stdin, err = io.ReadAll(stdin)
	}
	return err
}

func parseSSHHost(option, s string) (sshdial.Host, error) {
	address := strings.TrimPrefix(s, "ssh://")
	hostname := address[strings.LastIndex(address, "@")+1:]
	if ip, _ := netip.ParseAddr(hostname); ip.Is6() {
		address = strings.TrimSuffix(address, hostname) + "[" + hostname + "]"
	}

	host, err := sshdial.Parse(option, "ssh://"+address)
	if err != nil || strings.Contains(address, "://") || strings.HasPrefix(hostname, "-") {
		// Only the host is shown, because the rest may hold a password.
		return host, overlay.Errorf(overlay.Invalid, "invalid %s entry for %q: expected [user@]host[:port]", option, hostname)
	}
	return host, nil
}

func parsePullPolicy(option, s string) (string, error) {
	if !slices.Contains([]string{"always", "missing", "never"}, s) {
		return "", overlay.Errorf(overlay.Invalid, "invalid %s %q: expected always, missing or never", option, s)
	}
	return s, nil
}

// rolloutHosts returns the listed hosts, or else that of the selected daemon.
func (c *cli) rolloutHosts(cmd *cobra.Command, listed []sshdial.Host) ([]sshdial.Host, error) {
	if len(listed) > 0 {
		if slices.ContainsFunc([]string{"host", "context", "socket"}, cmd.Flags().Changed) {
			return nil, usagef(cmd, "cannot use --hosts with --host, --context or --socket")
		}
		return listed, nil
	}

	host, err := c.target.selectedHost()
	if err == nil && host.SSH == "" && runtime.GOOS != "linux" {
		err = usagef(cmd, "cannot deploy to this machine, which does not run Linux; add --hosts")
	}
	return []sshdial.Host{host}, err
}

func (c *cli) rollOut(ctx context.Context, o rollout.Options) error {
	stop := context.AfterFunc(ctx, func() {
		signal.Reset(os.Interrupt)
		c.note("cleaning up; press Ctrl-C again to exit now")
	})
	defer stop()

	o.Progress = func(line string) { c.printf("%s\n", strings.TrimSpace(line)) }
	replicas, err := rollout.Run(ctx, o)
	if err == nil {
		return nil
	}

	c.reportWithLogs(err)
	table := tabwriter.NewWriter(c.out, 0, 0, 3, ' ', 0)
	if len(replicas) > 0 {
		fmt.Fprintln(table, "HOST\tSERVICE\tVERSION\tSTATE\tCONTAINER\tIMAGE")
	}
	for _, r := range replicas {
		cells := []any{r.Host, r.Service, cmp.Or(r.Version, "-"), r.State, cmp.Or(r.Container, "-"), cmp.Or(r.Image, "-")}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\n", printables(cells)...)
	}
	return &exitError{code: exitFailed, err: table.Flush()}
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

// serveRollout is the remote end of sshdial.Host.DialRollout.
func (c *cli) serveRollout(ctx context.Context) error {
	if _, err := fmt.Fprintln(c.out, sshdial.Greeting); err != nil {
		return err
	}
	stdio := struct {
		io.ReadCloser
		io.Writer
	}{io.NopCloser(c.in), c.out}
	return hostconn.Serve(ctx, stdio, c.target.socket)
}
