//go:build linux

package simcluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/oracle"
	"github.com/heddle-net/heddle/e2e/rest"
)

const (
	peerPrefix = "198.18.0.0/16" // the peers' addresses, from the range for benchmarks (RFC 2544)
	peerMACs   = "02:51:4d:"     // the prefix of their endpoints' MAC addresses
	peerSocket = "/run/heddle-peers.sock"
)

// Peers controls a heddle-peers process. Package cmd/heddle-peers/simpeers documents the requests.
type Peers struct{ api *rest.Client }

// StartPeers runs heddle-peers on the last host of a lab, and routes the peers' addresses there. Its
// output goes to that host's daemon log, and it ends with the lab.
func StartPeers(ctx context.Context, c *cluster.Cluster, managers []*lab.Host) (*Peers, error) {
	program, err := findProgram()
	if err != nil {
		return nil, err
	}
	token, err := c.Do(ctx, managers[0], "token", "create", "worker", "-q")
	if err != nil {
		return nil, err
	}

	host := c.Host(len(c.Hosts()))
	for _, h := range c.Hosts() {
		route := []string{peerPrefix, "via", host.Addr().String()}
		if h == host {
			route = []string{"local", peerPrefix, "dev", "lo"}
		}
		if err := h.Run(ctx, append([]string{"ip", "route", "add"}, route...)...); err != nil {
			return nil, err
		}
	}

	var addrs []string
	for _, h := range managers {
		addrs = append(addrs, h.Addr().String()+":5377")
	}
	log, err := os.Create(host.LogFile())
	if err != nil {
		return nil, err
	}
	defer log.Close()
	if _, err := host.Start(lab.Command{Stdout: log, Stderr: log, Args: []string{
		program, "-socket", peerSocket, "-prefix", peerPrefix, "-token", token, "-managers", strings.Join(addrs, ","),
	}}); err != nil {
		return nil, err
	}

	p := &Peers{api: rest.NewClient(host.Path(peerSocket), false)}
	return p, cluster.Eventually(ctx, time.Minute, func(ctx context.Context) error {
		_, err := p.report(ctx)
		return err
	})
}

// findProgram looks for heddle-peers beside the heddle binary, and above it for one in bin/race.
func findProgram() (string, error) {
	bin, err := cluster.Bin()
	if err != nil {
		return "", err
	}
	for _, dir := range []string{bin, filepath.Dir(bin)} {
		program := filepath.Join(dir, "heddle-peers")
		if _, err := os.Stat(program); err == nil {
			return filepath.Abs(program)
		}
	}
	return "", errors.New("heddle-peers not found; run `make build`")
}

// Join describes the peers to add.
type Join struct {
	Count     int
	Networks  []string // each peer gets a lease in one of them
	Addresses int      // the least size of a lease
	Watch     bool     // every peer streams the cluster state
}

// Join adds peers to the cluster.
func (p *Peers) Join(ctx context.Context, j Join) error { return p.post(ctx, "/join", j, nil) }

// Announce tells the daemons that the peers are alive.
func (p *Peers) Announce(ctx context.Context) error { return p.post(ctx, "/announce", struct{}{}, nil) }

// AwaitNetwork waits until every stream of the cluster state has delivered a network.
func (p *Peers) AwaitNetwork(ctx context.Context, id string) error {
	return p.post(ctx, "/await-network", id, nil)
}

// Attach spreads new endpoints over the peers, which must all be in one network.
func (p *Peers) Attach(ctx context.Context, count int, service string, tags ...string) error {
	return p.post(ctx, "/attach", map[string]any{"count": count, "service": service, "tags": tags}, nil)
}

// churn makes changes, and returns the delays of the acknowledgements by node ID.
func (p *Peers) churn(ctx context.Context, changes int, interval time.Duration) (delays map[string][]time.Duration, err error) {
	request := map[string]any{"changes": changes, "interval": interval, "tags": []string{clientTag}}
	err = p.post(ctx, "/churn", request, &delays)
	return delays, err
}

func (p *Peers) endpoints(ctx context.Context) (all []oracle.Remote, err error) {
	err = p.api.Get(ctx, "/endpoints", &all)
	return all, err
}

type report struct {
	Receivers map[string]int // how many peers have a real workload's record, by its name
	Served    map[string]int // how many endpoint records a daemon has fetched, by its ID
}

func (p *Peers) report(ctx context.Context) (r report, err error) {
	err = p.api.Get(ctx, "/report", &r)
	return r, err
}

func (p *Peers) post(ctx context.Context, path string, request, reply any) error {
	body, err := p.api.Call(ctx, http.MethodPost, path, request)
	if err != nil {
		return fmt.Errorf("heddle-peers: %w", err)
	}
	if reply == nil {
		return nil
	}
	return json.Unmarshal(body, reply)
}
