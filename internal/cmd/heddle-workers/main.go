// Command heddle-workers puts the load of many workers on real managers, for scale tests. Each
// worker joins with its own key, streams the cluster state over mutual TLS and holds a lease, using
// the daemon's own client. It has no gossip, agent or kernel state.
//
// Each worker opens its stream as soon as it has joined, and then requests its lease. The command
// prints "joined" when all have done so, and "converged" when all know every node. It then reads
// network IDs from standard input, and prints "received" once all workers know that network.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

func main() {
	count := flag.Int("count", 1, "number of workers")
	token := flag.String("token", "", "worker join token")
	managers := flag.String("managers", "", "the managers' control addresses (HOST:PORT), separated by commas")
	networks := flag.String("networks", "", "networks to spread the workers' leases over, separated by commas")
	flag.Parse()
	err := run(context.Background(), *count, *token, strings.Split(*managers, ","), strings.Split(*networks, ","))
	if err != nil {
		fmt.Fprintln(os.Stderr, "heddle-workers:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, count int, secret string, managers, networks []string) error {
	token, err := pki.ParseToken(secret)
	if err != nil {
		return err
	}
	workers := make([]*worker, count)
	if err := each(count, func(i int) (err error) {
		if workers[i], err = join(ctx, i, managers[i%len(managers)], token); err != nil {
			return err
		}
		go func() { _ = workers[i].Run(ctx) }() // it only ends with ctx
		return workers[i].lease(ctx, networks[i%len(networks)])
	}); err != nil {
		return err
	}
	fmt.Println("joined")
	for _, w := range workers {
		if err := w.Await(ctx, func(s *overlay.ClusterState) bool {
			return len(s.Nodes) >= count+len(managers) && s.Leases[w.network][w.Self].Body != nil
		}); err != nil {
			return err
		}
	}
	fmt.Println("converged")
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		for _, w := range workers {
			if err := w.Await(ctx, func(s *overlay.ClusterState) bool {
				_, known := s.Catalog.Get(overlay.NetworkID(in.Text()))
				return known
			}); err != nil {
				return err
			}
		}
		fmt.Println("received")
	}
	return in.Err()
}

// each calls fn for 0 to n-1, eight at a time, and stops at the first error.
func each(n int, fn func(i int) error) error {
	g, failed := errgroup.WithContext(context.Background())
	g.SetLimit(8)
	for i := 0; i < n && failed.Err() == nil; i++ {
		g.Go(func() error {
			if err := fn(i); err != nil {
				return fmt.Errorf("worker %d: %w", i, err)
			}
			return nil
		})
	}
	return g.Wait()
}

type worker struct {
	*rpc.Watcher
	network overlay.NetworkID // in which it has a lease
}

// firstPort is the first of the ports that the workers advertise. Nothing listens on them.
const firstPort = 20000

// join joins worker number i to the cluster.
func join(ctx context.Context, i int, manager string, token pki.Token) (*worker, error) {
	id, err := pki.NewIdentity()
	if err != nil {
		return nil, err
	}
	c, err := rpc.DialJoin(ctx, manager, token)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	reply, err := c.Join(ctx, rpc.JoinRequest{
		Node: id.Node, Key: id.Public(), Name: fmt.Sprint("light", i),
		Hello:   overlay.Hello{Version: "heddle-workers", Reads: overlay.Reads()},
		Control: netip.AddrPortFrom(c.Local(), uint16(firstPort+2*i)),
		Gossip:  netip.AddrPortFrom(c.Local(), uint16(firstPort+2*i+1)),
	})
	if err != nil {
		return nil, err
	}
	if id, err = id.Joined(reply.Place, reply.Cert, reply.CA); err != nil {
		return nil, err
	}
	cred, err := pki.NewCredentials(id, func(pki.Subject) bool { return false }, time.Now)
	if err != nil {
		return nil, err
	}
	w, err := rpc.NewWatcher(rpc.WatcherConfig{
		Self: id.Node, Client: rpc.NewClient(id.Node, cred, rpc.Managers(&reply.ClusterState)),
		Store: noStore{}, First: &reply.ClusterState, Log: slog.Default(),
	})
	return &worker{Watcher: w}, err
}

// lease requests a lease in a network.
func (w *worker) lease(ctx context.Context, network string) error {
	g, err := w.Client.Grant(ctx, rpc.GrantRequest{Network: network, Want: 1})
	w.network = g.Network.ID
	return err
}

// noStore discards the cluster state, because these workers never restart.
type noStore struct{}

func (noStore) LoadClusterState() (*overlay.ClusterState, error) { return nil, errors.ErrUnsupported }
func (noStore) SaveClusterState(*overlay.ClusterState) error     { return nil }

func (noStore) JournalClusterChange(_, _ *overlay.ClusterState, _ overlay.Delta) {}
