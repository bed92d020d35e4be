// Package rollout replaces the containers of a Compose project without losing requests. It runs in the
// client and stores nothing. See docs/dev/decisions/0107-a-rollout-is-a-client.md.
package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/internal/rollout/compose"
	"github.com/heddle-net/heddle/internal/rollout/hostconn"
	"github.com/heddle-net/heddle/internal/sshdial"
)

// Options describe a rollout.
type Options struct {
	Timeouts
	Hosts      []sshdial.Host
	Services   []string // the default is all
	Compose    compose.CLI
	ProjectDir string
	Pull       string // overrides pull_policy
	Build      bool
	DryRun     bool
	Progress   func(line string)
}

// Timeouts limit the waits for each service on each host.
type Timeouts struct {
	Ready time.Duration // for new containers, for other nodes and for another rollout
	Drain time.Duration // for busy connections
}

// Replica is a container after a rollout. A service that has none is a Replica with only a State.
type Replica struct {
	Host, Service, Container, Image string
	Version                         string // "new" or "unchanged" if it matches the file, or else "previous"
	State                           string
}

const surveyTimeout = 30 * time.Second

var errInterrupted = errors.New("interrupted")

type rollout struct {
	Options
	project  *compose.Project
	hosts    []*host
	printing sync.Mutex
}

// Run checks all hosts, and then updates one at a time. If an update fails, it also returns what each host
// runs now.
func Run(ctx context.Context, options Options) ([]Replica, error) {
	r := &rollout{Options: options}
	defer func() {
		for _, h := range r.hosts {
			h.conn.Close()
		}
	}()

	err := r.prepare(ctx)
	if ctx.Err() != nil {
		err = errInterrupted
	}
	if err != nil {
		return nil, errors.Join(err, errors.New("no container was changed"))
	}
	if r.DryRun {
		return nil, nil
	}

	for _, h := range r.hosts {
		if err := h.deploy(ctx); err != nil {
			return r.survey(context.WithoutCancel(ctx)), err
		}
	}
	return nil, nil
}

func (r *rollout) prepare(ctx context.Context) (err error) {
	if r.project, err = compose.Load(ctx, r.Compose, r.Services); err != nil {
		return err
	}
	for _, warning := range r.project.Warnings {
		r.Progress("compose: " + warning)
	}
	for _, address := range r.Hosts { // one at a time, because ssh may prompt
		if err := r.connect(ctx, address); err != nil {
			return err
		}
	}
	if err := r.lockHosts(ctx); err != nil {
		return err
	}

	var problems []error
	for _, h := range r.hosts {
		problems = append(problems, h.preflight(ctx))
	}
	return errors.Join(problems...)
}

func (r *rollout) connect(ctx context.Context, address sshdial.Host) error {
	conn, err := hostconn.Dial(ctx, address)
	if err != nil {
		return err
	}
	h := newHost(r, address, conn)
	r.hosts = append(r.hosts, h)
	if err := h.identify(ctx); err != nil {
		return h.wrap(err)
	}

	for _, other := range r.hosts {
		if other != h && compareNodes(other, h) == 0 {
			return fmt.Errorf("%s and %s are the same node; list it once", other.address, address)
		}
	}
	return nil
}

func compareNodes(a, b *host) int {
	return cmp.Or(cmp.Compare(a.status.Node, b.status.Node), cmp.Compare(a.name(), b.name()))
}

// lockHosts uses the same order in every rollout, so that two cannot wait for each other.
func (r *rollout) lockHosts(ctx context.Context) error {
	if r.DryRun {
		return nil
	}
	for _, h := range slices.SortedFunc(slices.Values(r.hosts), compareNodes) {
		if err := h.lock(ctx); err != nil {
			return h.wrap(err)
		}
	}
	return nil
}

func (r *rollout) survey(ctx context.Context) (all []Replica) {
	for _, h := range r.hosts {
		ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
		for _, s := range h.services {
			all = append(all, s.survey(ctx)...)
		}
		cancel()
	}
	return all
}

func (s *service) survey(ctx context.Context) (all []Replica) {
	row := Replica{Host: s.host.name(), Service: s.Name, State: "not deployed"}
	resolveErr := s.resolve(ctx, nil)
	containers, err := s.observe(ctx)
	if cmp.Or(resolveErr, err) != nil {
		row.State, containers = "unknown", nil
	}
	if len(containers) == 0 {
		return []Replica{row}
	}

	for _, c := range containers {
		row.Container, row.Image, row.Version, row.State = c.Name, c.image, "new", string(c.State)
		if c.Change != "" {
			row.Version = "previous"
		} else if s.wasCurrent {
			row.Version = "unchanged"
		}
		if c.Drained {
			row.State = "drained"
		} else if c.Ready {
			row.State = "ready"
		}
		all = append(all, row)
	}
	return all
}
