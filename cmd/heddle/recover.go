package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// daemonPollInterval is how often to check whether a starting daemon accepts connections.
const daemonPollInterval = 50 * time.Millisecond

func recoverCmd(c *cli) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use: "recover", Short: "Recover from quorum loss by making this the only manager",
		Args: noArgs,
		Long: `Recover from quorum loss by forcing a new single-manager cluster. Use this
command only if a majority of the managers is permanently lost.

All networks, addresses, services, tokens and keys are kept, and workloads keep
running. Changes that this manager missed are recovered from the reachable
nodes. Unreachable managers are permanently removed from the cluster, together
with their endpoints. Reachable managers become workers.

Afterwards, promote two nodes with "heddle node promote". If the daemon is not
running, a temporary one runs for the duration of the command.`,
	}
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not prompt for confirmation")

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		stop, err := c.ensureDaemon(cmd)
		if err != nil {
			return err
		}
		defer stop()

		return c.confirmAndRecover(yes,
			"Make this node the only manager? The other managers cannot return with their current state.",
			func(dryRun bool) (overlay.Recovery, error) {
				return send(c, cmd, (*local.Client).Recover, overlay.RecoverRequest{Try: dryRun})
			})
	}
	return cmd
}

// confirmAndRecover makes this node the only manager by calling run, and prints the effects. Unless
// confirmed is set, it first prints them from a dry run and asks the question.
func (c *cli) confirmAndRecover(
	confirmed bool, question string, run func(dryRun bool) (overlay.Recovery, error),
) error {
	if !confirmed {
		plan, err := run(true)
		if err != nil {
			return err
		}
		c.printRecovery(plan)

		yes, err := c.confirm(question,
			"nothing was changed because the prompt got no answer; use --yes to skip the prompt")
		if err != nil || !yes {
			return err
		}
	}

	result, err := run(false)
	if err != nil {
		return err
	}
	if confirmed {
		c.printRecovery(result)
	}
	c.printf("This node is now the only manager, in epoch %d of the cluster. Promote two more with `heddle node promote`.\n",
		result.Epoch)
	return nil
}

// ensureDaemon starts a temporary in-process daemon if none is running. The caller must call stop.
func (c *cli) ensureDaemon(cmd *cobra.Command) (stop func(), err error) {
	host, err := c.target.selectedHost()
	if err != nil || host.SSH != "" { // a remote daemon cannot be started from here
		return func() {}, err
	}
	c.target.socket = host.Socket
	if isListening(host.Socket) {
		return func() {}, nil
	}

	if err := checkCanRunDaemon(); err != nil {
		return nil, err
	}
	flags := daemonFlags{file: config.DefaultFile, Config: config.Config{Socket: host.Socket}}
	cfg, err := flags.config(func(flag string) bool { return flag == "socket" })
	if err != nil {
		return nil, err
	}

	c.note("no heddle daemon is listening on %s; starting a temporary one", host.Socket)
	return c.startTemporaryDaemon(cmd, cfg)
}

// startTemporaryDaemon runs a daemon in this process, and waits until it accepts connections.
func (c *cli) startTemporaryDaemon(cmd *cobra.Command, cfg config.Config) (stop func(), err error) {
	log := slog.New(slog.NewTextHandler(c.err, &slog.HandlerOptions{Level: slog.LevelError}))
	ctx, cancel := context.WithCancel(cmd.Context())
	exited := make(chan error, 1)
	go func() { exited <- runDaemon(ctx, cfg, log) }()
	stop = func() {
		cancel()
		if err := <-exited; err != nil {
			c.note("the temporary daemon failed: %v", err)
		}
		c.note("the temporary daemon has stopped; start heddle with `systemctl start heddle`")
	}

	for !isListening(cfg.Socket) {
		select {
		case err := <-exited:
			cancel()
			return nil, errors.Join(err, cmd.Context().Err())
		case <-time.After(daemonPollInterval):
		}
	}
	return stop, nil
}

func isListening(socket string) bool {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

// printRecovery prints the effects of a recovery.
func (c *cli) printRecovery(r overlay.Recovery) {
	printNodes := func(names []string, effect string) {
		if len(names) > 0 {
			c.printf("%s: %s\n", overlay.Several(names), effect)
		}
	}
	printNodes(r.Removed, "unreachable; removed from the cluster, including endpoints")
	printNodes(r.Demoted, "reachable; demoted to worker")
	printNodes(r.Silent, "unreachable; recently leased addresses may be leased again")

	if l := r.Learned; l != (overlay.Learned{}) {
		c.printf("Recovered from other nodes: nodes %d, networks %d, leases %d, services %d\n", l.Nodes,
			l.Networks, l.Leases, l.Services)
	}
	if len(r.Updated) > 0 {
		c.printf("Updated from other nodes: %s\n", strings.Join(r.Updated, ", "))
	}
	if len(r.Gone) > 0 {
		c.printf("Already removed, according to other nodes: %s\n", strings.Join(r.Gone, ", "))
	}

	for _, s := range r.Lost {
		c.printf("Lost: %s\n", s)
	}
	for _, s := range r.Reverted {
		c.printf("Reverted: %s\n", s)
	}

	c.printf("Changes that no reachable node knows about are lost.\n")
}
