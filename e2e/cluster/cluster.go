//go:build linux

// Package cluster runs heddle on the hosts of a lab through its CLI, as an operator would.
package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/rest"
)

// Config describes a cluster.
type Config struct {
	Managers int        // at least 1; these are the first hosts
	Workers  int        // the next hosts
	Spare    int        // the last hosts, which run a daemon but do not join
	Lab      lab.Config // Hosts is overwritten, and Bin defaults to the result of Bin
}

// Cluster is a lab whose hosts run heddle.
type Cluster struct {
	*lab.Lab
	cfg Config
}

// Bin returns the directory of the heddle binary. It tries $HEDDLE, the directory of this
// executable, and bin/ in the working directory and its parents.
func Bin() (string, error) {
	if p := os.Getenv("HEDDLE"); p != "" {
		return filepath.Dir(p), nil
	}
	var try []string
	if self, err := os.Executable(); err == nil {
		try = append(try, filepath.Dir(self))
	}
	if dir, err := os.Getwd(); err == nil {
		for ; dir != "/"; dir = filepath.Dir(dir) {
			try = append(try, filepath.Join(dir, "bin"))
		}
	}
	for _, dir := range try {
		if _, err := os.Stat(filepath.Join(dir, "heddle")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("heddle binary not found; run `make build`")
}

// NewHosts creates the lab and starts a daemon on each host, without forming a cluster.
func NewHosts(ctx context.Context, name string, cfg Config) (*Cluster, error) {
	cfg.Lab.Hosts = cfg.Managers + cfg.Workers + cfg.Spare
	if cfg.Lab.Bin == "" {
		var err error
		if cfg.Lab.Bin, err = Bin(); err != nil {
			return nil, err
		}
	}
	l, err := lab.New(ctx, name, cfg.Lab)
	if err != nil {
		return nil, err
	}
	c := &Cluster{Lab: l, cfg: cfg}
	if err := forEachHost(l.Hosts(), func(h *lab.Host) error { return h.StartDaemon() }); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return c, nil
}

// New creates the hosts and forms a cluster.
func New(ctx context.Context, name string, cfg Config) (*Cluster, error) {
	c, err := NewHosts(ctx, name, cfg)
	if err != nil {
		return nil, err
	}
	if err := c.Form(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Form runs init on the first host and joins the other managers and the workers.
func (c *Cluster) Form(ctx context.Context) error {
	first := c.Host(1)
	if _, err := c.Do(ctx, first, "init", "--advertise-addr", first.Addr().String()); err != nil {
		return err
	}
	if n := c.cfg.Managers - 1; n > 0 {
		token, err := c.Do(ctx, first, "token", "create", "manager", "-q", "--uses", fmt.Sprint(n))
		if err != nil {
			return err
		}
		for _, h := range c.Managers()[1:] {
			if err := c.Join(ctx, h, token); err != nil {
				return err
			}
		}
	}
	if c.cfg.Workers == 0 {
		return nil
	}
	token, err := c.Do(ctx, first, "token", "create", "worker", "-q")
	if err != nil {
		return err
	}
	return forEachHost(c.Workers(), func(h *lab.Host) error { return c.Join(ctx, h, token) })
}

// Join joins h to the cluster through the first host.
func (c *Cluster) Join(ctx context.Context, h *lab.Host, token string) error {
	_, err := c.Do(ctx, h, "join", c.Host(1).Addr().String(), "--token", token)
	return err
}

// Do runs heddle on a host and returns its trimmed output.
func (c *Cluster) Do(ctx context.Context, h *lab.Host, args ...string) (string, error) {
	out, err := h.Output(ctx, append([]string{"heddle"}, args...)...)
	return strings.TrimSpace(out), err
}

// JSON runs heddle on a host and decodes its output into v.
func (c *Cluster) JSON(ctx context.Context, h *lab.Host, v any, args ...string) error {
	out, err := h.Output(ctx, append([]string{"heddle"}, args...)...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(out), v); err != nil {
		return fmt.Errorf("%s: heddle %s: %w in %.200q", h.Name(), strings.Join(args, " "), err,
			out)
	}
	return nil
}

// Daemon returns a client for a host's API socket, which avoids the CLI's startup time.
func Daemon(h *lab.Host) *rest.Client {
	return rest.NewClient(h.Path("/run/heddle/heddle.sock"), false)
}

// Managers returns the hosts that were configured as managers.
func (c *Cluster) Managers() []*lab.Host { return c.Hosts()[:c.cfg.Managers] }

// Workers returns the hosts that were configured as workers.
func (c *Cluster) Workers() []*lab.Host {
	return c.Hosts()[c.cfg.Managers : c.cfg.Managers+c.cfg.Workers]
}

// Spare returns the hosts that Form does not join.
func (c *Cluster) Spare() []*lab.Host { return c.Hosts()[c.cfg.Managers+c.cfg.Workers:] }

// Leader returns the Raft leader according to the host ask.
func (c *Cluster) Leader(ctx context.Context, ask *lab.Host) (*lab.Host, error) {
	var rows []Node
	if err := c.JSON(ctx, ask, &rows, "node", "ls", "--format", "json"); err != nil {
		return nil, err
	}
	for _, r := range rows {
		for _, h := range c.Hosts() {
			if r.ManagerStatus == "Leader" && r.Name == h.Name() {
				return h, nil
			}
		}
	}
	return nil, fmt.Errorf("%s reports no leader", ask.Name())
}

// Eventually retries step until it succeeds. After d it gives up and returns the last error.
func Eventually(ctx context.Context, d time.Duration, step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	var last error
	for {
		err := step(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("timed out after %s: %w", d, last)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// forEachHost runs step for all hosts concurrently.
func forEachHost(hosts []*lab.Host, step func(*lab.Host) error) error {
	errs := make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, h := range hosts {
		wg.Go(func() { errs[i] = step(h) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
