package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/internal/daemon/config"
	"github.com/heddle-net/heddle/internal/diag/support"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/local"
)

func supportBundleCmd(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "support-bundle [FILE]",
		Short: "Gather what is needed to find a fault into one archive",
		Args:  cobra.MaximumNArgs(1),
		Long: `Write one archive with what somebody needs to know who is to find a fault of heddle on this host:
what doctor, status and events say, metrics, the log, and the kernel's links, routes and rules. It takes
10 s at most, also where the daemon is down or hangs. Keys and tokens are removed; names, addresses and
labels are in it: look before you publish it. FILE is named after the host and the time unless you name
it; - is stdout.`,
	}
	cmd.Flags().BoolVar(&force, "force", false, "replace FILE if it is there")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := c.target.needsHost("support-bundle"); err != nil {
			return err
		}
		client, err := c.target.daemon(cmd.Context())
		if err != nil {
			return err
		}
		if os.Geteuid() != 0 {
			c.note("without root much is missing: type it again as root")
		}
		name, _ := os.Hostname()
		path := fmt.Sprintf("heddle-support-%s-%s.tar.gz", name, c.now().Format("20060102-150405"))
		if len(args) > 0 {
			path = args[0]
		}
		write := func(w io.Writer) error {
			return support.Write(cmd.Context(), w, c.now(),
				append(daemonParts(client), support.Host(config.Default().DataDir)...))
		}
		if path == "-" {
			return write(c.out)
		}
		if err := newFile(path, force, write); err != nil {
			return fmt.Errorf("no archive was written: %w", err)
		}
		c.printf("%s\n", path)
		return nil
	}
	return cmd
}

// daemonParts are what the daemon says, each as it is where it does not answer.
func daemonParts(client *local.Client) []support.Part {
	hour := event.Request{Since: time.Now().Add(-24 * time.Hour), Local: true}
	return []support.Part{
		{Name: "version.json", Read: func(context.Context) ([]byte, error) {
			return json.MarshalIndent(thisVersion(), "", "  ")
		}},
		answerOf("status.json", client.Status),
		answerOf("doctor.json", client.Doctor),
		answerOf("cluster.json", client.Copy),
		answerOf("events.json", func(ctx context.Context) (event.Page, error) {
			return client.Events(ctx, hour)
		}),
		textOf(client, "metrics.txt", "/metrics"),
		textOf(client, "slowest-rounds.txt", "/debug/rounds"),
		textOf(client, "goroutines.txt", "/debug/pprof/goroutine?debug=2"),
	}
}

func answerOf[T any](name string, ask func(context.Context) (T, error)) support.Part {
	return support.Part{Name: name, Read: func(ctx context.Context) ([]byte, error) {
		v, err := ask(ctx)
		if err != nil {
			return nil, err
		}
		return json.MarshalIndent(v, "", "  ")
	}}
}

// textOf is what the daemon has at a path of its socket.
func textOf(client *local.Client, name, path string) support.Part {
	return support.Part{Name: name, Read: func(ctx context.Context) ([]byte, error) {
		resp, err := client.Send(ctx, "GET", path, nil)
		if err != nil {
			return nil, err
		}
		defer resp.Body.Close()
		return io.ReadAll(resp.Body)
	}}
}
