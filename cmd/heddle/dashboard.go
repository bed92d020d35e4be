package main

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/diag/dashboard"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

func dashboardCmd(c *cli) *cobra.Command {
	var listen netip.AddrPort
	cmd := &cobra.Command{
		Use: "dashboard", Short: "Serve a web dashboard of the cluster", Args: noArgs,
		Long: `Serve a read-only web dashboard on this machine until interrupted. It shows a
service map with ports, rates and policy verdicts, the workloads on each node,
problems and events. The printed link works only once.

On a manager, the dashboard shows the whole cluster. On a worker, it shows the
networks that the node participates in. With -H, the dashboard is served locally
and shows data from the remote daemon.`,
	}

	trimmedFlag(cmd.Flags(), &listen, "listen", "address:port",
		"loopback `address` and port to listen on (default: 127.0.0.1 and a free port)", parseLoopbackAddr)

	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c.target.cancelsRequests = true

		// Fail now, rather than in the browser, if the daemon is unreachable.
		if _, err := query(c, cmd, (*local.Client).Status); err != nil {
			return err
		}

		if !listen.IsValid() {
			listen = netip.MustParseAddrPort("127.0.0.1:0")
		}
		listener, err := net.Listen("tcp", listen.String())
		if err != nil {
			return overlay.Errorf(overlay.Unavailable, "%w; choose another port with --listen", err)
		}
		client, err := c.target.daemon(cmd.Context())
		if err != nil {
			return err
		}

		auth, key := dashboard.OneTime()
		c.printf("http://%s/enter?key=%s\n", listener.Addr(), key)
		c.note("the link works only once; press Ctrl-C to stop the dashboard")
		return serveUntil(cmd.Context(), listener, dashboard.NewHandler(dashboard.FromDaemon(client), auth))
	}
	return cmd
}

// parseLoopbackAddr accepts only loopback addresses, because the dashboard is served without TLS.
func parseLoopbackAddr(option, s string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(s)
	if err != nil || !a.Addr().IsLoopback() {
		return a, overlay.Errorf(overlay.Invalid, "invalid %s %q: expected a loopback address such as 127.0.0.1:8080; for remote access, set dashboard-token-file in /etc/heddle/heddle.toml", option, s)
	}
	return a, nil
}

// serveUntil serves page until ctx is done.
func serveUntil(ctx context.Context, l net.Listener, page http.Handler) error {
	server := http.Server{Handler: page, ReadHeaderTimeout: 10 * time.Second}
	server.BaseContext = func(net.Listener) context.Context { return ctx } // a new SSH connection may need sudo
	stop := context.AfterFunc(ctx, func() { _ = server.Close() })
	defer stop()

	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
