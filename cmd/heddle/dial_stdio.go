package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// dialStdioCmd is the remote end of sshdial.Host.Dial. It always connects to this host's daemon,
// regardless of the user's context.
func dialStdioCmd(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "dial-stdio", Short: "Proxy stdin and stdout to the daemon's socket (internal)", Args: noArgs,
		Hidden: true,
	}

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		conn, err := local.Dial(cmd.Context(), c.target.socket)
		if err != nil {
			return err
		}
		defer conn.Close()
		stop := context.AfterFunc(cmd.Context(), func() { conn.Close() })
		defer stop()

		if _, err := fmt.Fprintln(c.out, sshdial.Greeting); err != nil {
			return err
		}
		go func() { // ends when the daemon closes the connection or the process exits
			_, _ = io.Copy(conn, c.in)
			_ = conn.(interface{ CloseWrite() error }).CloseWrite() // conn is a Unix socket
		}()
		_, err = io.Copy(c.out, conn)
		return err
	}
	return cmd
}
