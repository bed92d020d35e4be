package main

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/diag/dashboard"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func dashboardCmd(c *cli) *cobra.Command {
	var listen netip.AddrPort
	cmd := &cobra.Command{
		Use: "dashboard", Short: "Show the cluster on a page in your browser", Args: noArgs,
		Long: `Serve a page for the browser on this machine until it is interrupted: nodes with their workloads,
networks, services, who talks to whom, and what is broken. The page changes nothing. The link that is
printed opens once. On a manager the page shows the whole cluster, on another node what that takes
part in. With -H the page is here, and shows what the other host's daemon knows.`,
	}
	word(cmd.Flags(), &listen, "listen", "address:port",
		"`address` of this machine alone, with a port (default 127.0.0.1 and any)", parseOwnAddress)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		_, err := ask(c, cmd, func(ctx context.Context, cl *local.Client) (overlay.Status, error) {
			return cl.Status(ctx)
		})
		if err != nil {
			return err
		}
		if !listen.IsValid() {
			listen = netip.MustParseAddrPort("127.0.0.1:0")
		}
		l, err := net.Listen("tcp", listen.String())
		if err != nil {
			return overlay.Errorf(overlay.Unavailable, "%w; choose another port with --listen", err)
		}
		client, err := c.target.daemon(cmd.Context())
		if err != nil {
			return err
		}
		door, key := dashboard.OneTime()
		c.printf("http://%s/enter?key=%s\n", l.Addr(), key)
		c.note("the link opens once; Ctrl-C ends the page")
		return serveUntil(cmd.Context(), l,
			dashboard.NewHandler(dashboard.FromDaemon(client), door))
	}
	return cmd
}

// parseOwnAddress takes addresses that no other machine reaches: what goes there is not encrypted.
func parseOwnAddress(option, s string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(s)
	if err != nil || !a.Addr().IsLoopback() {
		return a, overlay.Errorf(overlay.Invalid, "%s %q is no address of this machine alone; write it as 127.0.0.1:8080, and for other machines see dashboard-token in /etc/heddle/heddle.toml", option, s)
	}
	return a, nil
}

// serveUntil serves a page until ctx ends.
func serveUntil(ctx context.Context, l net.Listener, page http.Handler) error {
	s := http.Server{Handler: page, ReadHeaderTimeout: 10 * time.Second}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
