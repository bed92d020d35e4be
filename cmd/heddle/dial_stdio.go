package main

import (
	"context"
	"errors"
	"io"
	"net"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout/hostconn"
)

// dialStdioCmd is the remote end of sshdial.Host.Dial. It always connects to this host's daemon,
// regardless of the user's context.
func dialStdioCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "dial-stdio", Short: "Proxy stdin and stdout to the daemon's socket (internal)", Args: noArgs,
		Hidden: true,
	}

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		remote := sshdial.Remote{In: c.in, Out: c.out}
		dial := func() (net.Conn, error) { return local.Dial(cmd.Context(), c.target.socket) }
		conn, err := dial()
		if overlay.KindOf(err) == overlay.Denied {
			if isHandled, err := remote.OfferSudo(cmd.Context(), nil, c.withSocketFlag("dial-stdio")); isHandled || err != nil {
				return err
			}
		}
		if err != nil {
			return err
		}
		return remote.Proxy(cmd.Context(), conn, dial)
	}
	return cmd
}

// serveRollout is the remote end of sshdial.Host.DialRollout.
func (c *cli) serveRollout(ctx context.Context) error {
	remote := sshdial.Remote{In: c.in, Out: c.out}
	if isDenied, rootEnv := hostconn.CheckAccess(ctx, c.target.socket); isDenied {
		if isHandled, err := remote.OfferSudo(ctx, rootEnv, c.withSocketFlag("rollout", "--stdio")); isHandled || err != nil {
			return err
		}
	}

	if err := errors.Join(hostconn.ExtendSudoPath(), remote.Greet()); err != nil {
		return err
	}
	stdio := struct {
		io.ReadCloser
		io.Writer
	}{io.NopCloser(remote.In), remote.Out}
	return hostconn.Serve(ctx, stdio, c.target.socket)
}

// withSocketFlag returns the arguments for a process that does not inherit HEDDLE_SOCKET. It omits the default, so that
// a rule in sudoers can name the plain command.
func (c *cli) withSocketFlag(args ...string) []string {
	if c.target.socket == local.DefaultSocket {
		return args
	}
	return append([]string{"--socket", c.target.socket}, args...)
}
