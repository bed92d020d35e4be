//go:build linux

package simcluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/fleet"
	"github.com/heddle-net/heddle/e2e/lab"
)

// afterChange is how long a CPU measurement continues after a change, to cover deferred work.
const afterChange = 100 * time.Millisecond

// ChangeCost returns the worker's CPU time per remote change: the median of pairs of an attach and a
// detach, each of which waits for the previous one. It includes what the daemon uses when idle.
func (c *Cluster) ChangeCost(ctx context.Context, pairs int) (time.Duration, error) {
	cpu, err := fleet.CPUClock(c.Worker)
	if err != nil {
		return 0, err
	}

	var costs []time.Duration
	for range pairs {
		before := cpu()
		for range 2 {
			if _, err := c.peers.churn(ctx, 1, 0); err != nil {
				return 0, err
			}
			if err := fleet.Sleep(ctx, afterChange); err != nil {
				return 0, err
			}
		}
		costs = append(costs, (cpu()-before)/2)
	}
	return Median(costs), c.awaitKernel(ctx)
}

// Median returns the median of durations, which must not be empty.
func Median(d []time.Duration) time.Duration { return slices.Sorted(slices.Values(d))[len(d)/2] }

// Churn makes remote changes at a fixed rate. It returns how long the worker took to acknowledge each,
// and its mean CPU time per change.
func (c *Cluster) Churn(
	ctx context.Context, changes int, interval time.Duration,
) (delays []time.Duration, cost time.Duration, err error) {
	cpu, err := fleet.CPUClock(c.Worker)
	if err != nil {
		return nil, 0, err
	}

	before := cpu()
	byNode, err := c.peers.churn(ctx, changes, interval)
	if err != nil {
		return nil, 0, err
	}
	delays, cost = byNode[c.workerID], (cpu()-before)/time.Duration(changes)
	if len(delays) != changes {
		return nil, 0, fmt.Errorf("the worker acknowledged %d of %d changes", len(delays), changes)
	}
	return delays, cost, c.awaitKernel(ctx)
}

// WithPolicy calls fn while the network has a service and a policy that selects all endpoints.
func (c *Cluster) WithPolicy(ctx context.Context, fn func() error) error {
	const file = "/run/policy.toml"
	policy := fmt.Sprintf("mode = \"enforce\"\n[[allow]]\nfrom = [\"tag:%s\"]\nto = [\"tag:%s\"]\nports = [\"80/tcp\"]\n",
		clientTag, serverTag)
	if err := os.WriteFile(c.Manager.Path(file), []byte(policy), 0o600); err != nil {
		return err
	}
	if _, err := c.Do(ctx, c.Manager, "policy", "apply", network, file); err != nil {
		return err
	}
	if err := c.createService(ctx, nil); err != nil {
		return err
	}
	if err := c.awaitPolicy(ctx, true); err != nil {
		return err
	}

	if err := fn(); err != nil {
		return err
	}

	if _, err := c.Do(ctx, c.Manager, "policy", "rm", network); err != nil {
		return err
	}
	if _, err := c.Do(ctx, c.Manager, "service", "rm", service); err != nil {
		return err
	}
	return c.awaitPolicy(ctx, false)
}

func (c *Cluster) createService(ctx context.Context, publish []map[string]any) error {
	_, err := cluster.Daemon(c.Manager).Call(ctx, http.MethodPost, "/v1/services",
		map[string]any{"network": network, "name": service, "mode": "vip", "publish": publish})
	return err
}

// awaitPolicy waits until the worker's kernel has a policy table or has none, and the worker is idle.
func (c *Cluster) awaitPolicy(ctx context.Context, want bool) error {
	return cluster.Eventually(ctx, patience, func(ctx context.Context) error {
		if err := c.settle(ctx, c.Worker); err != nil {
			return err
		}
		tables, err := c.Worker.Output(ctx, "ip", "netns", "exec", c.namespace(), "nft", "list", "tables")
		if err == nil && strings.Contains(tables, "heddle-policy") != want {
			return fmt.Errorf("the policy change has not reached the worker's tables: %q", tables)
		}
		return err
	})
}

func (c *Cluster) namespace() string { return "heddle-" + c.networkID[:12] }

// Attaches is what a series of local attaches cost the worker.
type Attaches struct {
	Connections int           // TCP connections that it opened meanwhile, for any reason
	CPU         time.Duration // mean per attach
}

// Attach attaches one workload on the worker for each size of labels, in bytes, and waits until every
// peer has received it.
func (c *Cluster) Attach(ctx context.Context, labelSizes []int) (a Attaches, err error) {
	cpu, err := fleet.CPUClock(c.Worker)
	if err != nil {
		return a, err
	}
	opened, err := connectionsOpened(c.Worker)
	if err != nil {
		return a, err
	}

	before := cpu()
	for _, size := range labelSizes {
		name, err := c.attach(ctx, labelsOfSize(size))
		if err != nil {
			return a, err
		}
		if err := errors.Join(c.awaitDelivery(ctx, name), fleet.Sleep(ctx, afterChange)); err != nil {
			return a, err
		}
	}
	a.CPU = (cpu() - before) / time.Duration(len(labelSizes))

	a.Connections, err = connectionsOpened(c.Worker)
	a.Connections -= opened
	return a, errors.Join(err, c.settle(ctx, c.Worker))
}

// labelsOfSize returns labels whose keys and values add up to size bytes, rounded down to hundreds. The
// values are random, so that they cannot be compressed much.
func labelsOfSize(size int) map[string]string {
	labels := map[string]string{}
	for i := range size / 100 {
		key := fmt.Sprintf("com.example.label-%02d", i)
		labels[key] = (rand.Text() + rand.Text() + rand.Text() + rand.Text())[:100-len(key)]
	}
	return labels
}

func (c *Cluster) awaitDelivery(ctx context.Context, workload string) error {
	return cluster.Eventually(ctx, patience, func(ctx context.Context) error {
		r, err := c.peers.report(ctx)
		if got, want := r.Receivers[workload], c.Nodes-Daemons; err == nil && got != want {
			return fmt.Errorf("%d of %d simulated peers have received %s", got, want, workload)
		}
		return err
	})
}

// connectionsOpened returns how many TCP connections a host has opened since it started.
func connectionsOpened(h *lab.Host) (int, error) {
	snmp, err := os.ReadFile(h.Path("/proc/1/net/snmp"))
	if err != nil {
		return 0, err
	}
	var rows [][]string // names, then values
	for line := range strings.Lines(string(snmp)) {
		if strings.HasPrefix(line, "Tcp:") {
			rows = append(rows, strings.Fields(line))
		}
	}
	if len(rows) != 2 || !slices.Contains(rows[0], "ActiveOpens") {
		return 0, fmt.Errorf("%s: no ActiveOpens in /proc/net/snmp", h.Name())
	}
	return strconv.Atoi(rows[1][slices.Index(rows[0], "ActiveOpens")])
}

// Restart is what a restart cost the worker.
type Restart struct {
	Connections int   // TCP connections that it opened
	Bytes       int64 // sent and received on the underlay
	Records     int   // endpoint records that it fetched
	CPU         time.Duration
}

// Restart restarts the worker's daemon while nothing changes. The counts end when the daemon removes
// entries again, which it does only once it has confirmed its records.
func (c *Cluster) Restart(ctx context.Context) (Restart, error) {
	if err := c.Worker.StopDaemon(); err != nil {
		return Restart{}, err
	}
	before, err := c.workerTotals(ctx)
	if err != nil {
		return Restart{}, err
	}

	if err := c.Worker.StartDaemon(); err != nil {
		return Restart{}, err
	}
	if err := cluster.Eventually(ctx, patience, func(ctx context.Context) error {
		return errors.Join(c.settle(ctx, c.Worker), c.checkMembers(ctx, c.Worker))
	}); err != nil {
		return Restart{}, err
	}

	cpu, err := c.Worker.CPU()
	if err != nil {
		return Restart{}, err
	}

	const changes = 3 // at least one is a detach
	if _, err := c.peers.churn(ctx, changes, 0); err != nil {
		return Restart{}, err
	}
	if err := c.awaitKernel(ctx); err != nil {
		return Restart{}, err
	}

	after, err := c.workerTotals(ctx)
	s, statusErr := status(ctx, c.Worker)
	return Restart{
		Connections: after.Connections - before.Connections, Bytes: after.Bytes - before.Bytes, CPU: cpu,
		// The peers do not know what the manager has sent, and the daemon does not count duplicates.
		Records: max(after.Records-before.Records, int(s.Counters["records accepted"])-changes),
	}, errors.Join(err, statusErr)
}

// workerTotals returns the counts of Restart that outlast the worker's daemon.
func (c *Cluster) workerTotals(ctx context.Context) (Restart, error) {
	connections, connectionsErr := connectionsOpened(c.Worker)
	bytes, bytesErr := cluster.UnderlayBytes(c.Worker)
	r, err := c.peers.report(ctx)
	return Restart{Connections: connections, Bytes: bytes, Records: r.Served[c.workerID]},
		errors.Join(connectionsErr, bytesErr, err)
}
