package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/sshdial"
	"github.com/heddle-net/heddle/overlay/local"
)

// dialStdioCmd is the far side of remote.Host's Dial. It asks this host's daemon, whatever context
// its user has.
func dialStdioCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "dial-stdio", Short: "Join stdin and stdout to the daemon's socket", Args: noArgs,
		Hidden: true,
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		conn, err := local.Dial(cmd.Context(), c.target.socket)
		if err != nil {
			return err
		}
		defer conn.Close()
		defer context.AfterFunc(cmd.Context(), func() { conn.Close() })()
		if _, err := fmt.Fprintln(c.out, sshdial.Greeting); err != nil {
			return err
		}
		go func() { // until the daemon has closed, or with the process
			_, _ = io.Copy(conn, c.in)
			_ = conn.(interface{ CloseWrite() error }).CloseWrite() // of a unix socket
		}()
		_, err = io.Copy(c.out, conn)
		return err
	}
	return cmd
}
