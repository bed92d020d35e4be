package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/daemon/config"
	"github.com/heddle-net/heddle/diag/support"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/local"
)

func supportBundleCmd(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "support-bundle [FILE]",
		Short: "Collect diagnostic information into an archive",
		Args:  cobra.MaximumNArgs(1),
		Long: `Collect diagnostic information about this host into an archive for a bug report.
It contains the output of doctor, status and events, the metrics, the log, and
the kernel's interfaces, routes and rules. The command takes at most 10 seconds,
even if the daemon is down or hung.

Keys and tokens are redacted, but names, addresses and labels are not, so review
the archive before you share it.

By default, FILE is named after the host and the time. If FILE is -, the archive
is written to stdout.`,
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "overwrite FILE if it exists")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := c.target.requireLocal("support-bundle"); err != nil {
			return err
		}
		client, err := c.target.daemon(cmd.Context())
		if err != nil {
			return err
		}

		if os.Geteuid() != 0 {
			c.note("the archive will be incomplete; run this command as root to collect everything")
		}

		hostname, _ := os.Hostname()
		path := fmt.Sprintf("heddle-support-%s-%s.tar.gz", hostname, c.now().Format("20060102-150405"))
		if len(args) > 0 {
			path = args[0]
		}
		write := func(w io.Writer) error {
			parts := append(daemonParts(client), support.Host(config.Default().DataDir)...)
			return support.Write(cmd.Context(), w, c.now(), parts)
		}

		if path == "-" {
			return write(c.out)
		}
		if err := writeFileAtomic(path, force, write); err != nil {
			return fmt.Errorf("failed to write the archive: %w", err)
		}
		c.printf("%s\n", path)
		return nil
	}
	return cmd
}

// daemonParts returns the parts of the archive that come from the daemon. Each one can fail
// independently.
func daemonParts(client *local.Client) []support.Part {
	lastDay := event.Request{Since: time.Now().Add(-24 * time.Hour), Local: true}
	return []support.Part{
		{Name: "version.json", Read: func(context.Context) ([]byte, error) {
			return json.MarshalIndent(thisVersion(), "", "  ")
		}},
		jsonPart("status.json", client.Status),
		jsonPart("doctor.json", client.Doctor),
		jsonPart("cluster.json", client.Copy),
		jsonPart("events.json", func(ctx context.Context) (event.Page, error) {
			return client.Events(ctx, lastDay)
		}),
		textPart(client, "metrics.txt", "/metrics"),
		textPart(client, "slowest-rounds.txt", "/debug/rounds"),
		textPart(client, "goroutines.txt", "/debug/pprof/goroutine?debug=2"),
	}
}

func jsonPart[T any](name string, fetch func(context.Context) (T, error)) support.Part {
	return support.Part{Name: name, Read: func(ctx context.Context) ([]byte, error) {
		v, err := fetch(ctx)
		if err != nil {
			return nil, err
		}
		return json.MarshalIndent(v, "", "  ")
	}}
}

// textPart returns a part that holds the daemon's response for an API path.
func textPart(client *local.Client, name, path string) support.Part {
	return support.Part{Name: name, Read: func(ctx context.Context) ([]byte, error) {
		resp, err := client.Send(ctx, "GET", path, nil)
		if err != nil {
			return nil, err
		}
		defer resp.Body.Close()
		return io.ReadAll(resp.Body)
	}}
}
