//go:build linux

package harness

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/probe"
)

// Subscriber is a workload that records the datagrams that it receives.
type Subscriber struct {
	cluster.Endpoint
	Host *lab.Host
	file string
}

// Subscribe attaches a workload that joins all groups.
func (env Env) Subscribe(h *lab.Host, name, network string, flags ...string) Subscriber {
	env.T.Helper()
	s := Subscriber{env.Attach(h, name, network, flags...), h, filepath.Join(env.T.TempDir(), name)}
	env.StartServer(h, InNetns(name, probe.Args("subscribe", s.file, "239.1.1.1", "224.0.0.251", "ff05::7", "ff02::fb")))
	return s
}

// Received returns how many datagrams with a text have arrived for a destination.
func (s Subscriber) Received(text, to string) int {
	b, _ := os.ReadFile(s.file) // the probe created it
	return strings.Count(string(b), text+" "+to+"\n")
}

// Publish sends text count times from the subscriber's workload to each group.
func (s Subscriber) Publish(ctx context.Context, text string, count int, to ...string) error {
	return s.Host.Run(ctx, InNetns(s.Name, probe.Args("publish", append([]string{text, fmt.Sprint(count), "0s"}, to...)...))...)
}

// AwaitMarker sends unicast datagrams until one arrives, by which time earlier ones have arrived too.
func (env Env) AwaitMarker(text string, from, to Subscriber) {
	env.T.Helper()
	at := netip.AddrPortFrom(to.IPv4.Addr(), 7100).String()
	env.WaitFor(SlowTimeout, "unicast reaches "+to.Name, func(ctx context.Context) error {
		if err := from.Publish(ctx, text, 1, at); err != nil || to.Received(text, at) > 0 {
			return err
		}
		return fmt.Errorf("%s has not received %q", to.Name, text)
	})
}

// MustPublish is like Subscriber.Publish, but ends the test on an error.
func (env Env) MustPublish(from Subscriber, text string, count int, to ...string) {
	env.T.Helper()
	if err := from.Publish(env.T.Context(), text, count, to...); err != nil {
		env.T.Fatal(err)
	}
}
