package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/daemon/config"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// daemonPause is between two looks whether a daemon that starts answers.
const daemonPause = 50 * time.Millisecond

func recoverCmd(c *cli) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use: "recover", Short: "Go on with this manager alone when the others are lost",
		Args: noArgs,
		Long: `Go on with this manager alone when more than half of the managers are lost for good. It keeps all
networks, addresses, services, tokens and keys; workloads go on. What was changed after its last
entry is learned from the nodes in reach. Managers that do not answer are out of the cluster for
good, with what is attached there; those that answer become workers. Then promote two others with
"heddle node promote". Where no daemon runs here, one runs while this command does.`,
	}
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		stop, err := c.borrowDaemon(cmd)
		if err != nil {
			return err
		}
		defer stop()
		recovers := func(r overlay.RecoverRequest) (overlay.Recovery, error) {
			return ask(c, cmd,
				func(ctx context.Context, cl *local.Client) (overlay.Recovery, error) {
					return cl.Recover(ctx, r)
				})
		}
		asked := !yes
		if asked {
			plan, err := recovers(overlay.RecoverRequest{Try: true})
			if err != nil {
				return err
			}
			c.printRecovery(plan)
			yes, err = c.agreed(
				"Go on with this manager alone? The others can't come back as they are.",
				"nothing was changed: there was no answer; add --yes where nobody can be asked",
			)
			if err != nil || !yes {
				return err
			}
		}
		done, err := recovers(overlay.RecoverRequest{})
		if err != nil {
			return err
		}
		if !asked {
			c.printRecovery(done)
		}
		c.printf("This manager goes on alone, in epoch %d of the cluster. Promote two others with `heddle node promote`.\n", done.Epoch)
		return nil
	}
	return cmd
}

// borrowDaemon runs a daemon of its own until stop where none answers.
func (c *cli) borrowDaemon(cmd *cobra.Command) (stop func(), err error) {
	host, err := c.target.chosen()
	if err != nil || host.SSH != "" { // there is none of another host to run here
		return func() {}, err
	}
	c.target.socket = host.Socket
	answers := func() bool {
		conn, err := net.Dial("unix", c.target.socket)
		if err == nil {
			conn.Close()
		}
		return err == nil
	}
	if answers() {
		return func() {}, nil
	}
	if err := mayRun(); err != nil {
		return nil, err
	}
	flags := daemonFlags{config.DefaultFile, config.Config{Socket: c.target.socket}}
	cfg, err := flags.config(func(flag string) bool { return flag == "socket" })
	if err != nil {
		return nil, err
	}
	c.note("no heddle daemon answers on %s; one runs while this command does", c.target.socket)
	log := slog.New(slog.NewTextHandler(c.err, &slog.HandlerOptions{Level: slog.LevelError}))
	ctx, cancel := context.WithCancel(cmd.Context())
	ended := make(chan error, 1)
	go func() { ended <- runDaemon(ctx, cfg, log) }()
	stop = func() {
		cancel()
		if err := <-ended; err != nil {
			c.note("the daemon ended: %v", err)
		}
		c.note("heddle does not run now; `systemctl start heddle` starts it")
	}
	for !answers() {
		select {
		case err := <-ended:
			cancel()
			return nil, errors.Join(err, cmd.Context().Err())
		case <-time.After(daemonPause):
		}
	}
	return stop, nil
}

// printRecovery says what a recovery costs.
func (c *cli) printRecovery(r overlay.Recovery) {
	for _, row := range []struct {
		names []string
		what  string
	}{
		{r.Removed, "do not answer and are put out, with what is attached there"},
		{r.Demoted, "answer and become workers"},
		{r.Silent, "do not answer: addresses that they got last may be leased again"},
	} {
		if len(row.names) > 0 {
			c.printf("%s: %s\n", overlay.Several(row.names), row.what)
		}
	}
	if l := r.Learned; l != (overlay.Learned{}) {
		c.printf("Learned from others: nodes %d, networks %d, leases %d, services %d\n", l.Nodes,
			l.Networks, l.Leases, l.Services)
	}
	if len(r.Updated) > 0 {
		c.printf("Updated from other nodes: %s\n", strings.Join(r.Updated, ", "))
	}
	if len(r.Gone) > 0 {
		c.printf("Removed since, as others know: %s\n", strings.Join(r.Gone, ", "))
	}
	for _, s := range r.Lost {
		c.printf("Lost: %s\n", s)
	}
	for _, s := range r.Reverted {
		c.printf("Reverted: %s\n", s)
	}
	c.printf("Changes that no node in reach knows of are lost.\n")
}
