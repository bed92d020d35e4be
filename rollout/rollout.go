// Package rollout replaces the containers of a Compose project without losing requests. It runs in the
// client, and plans from what the hosts have. See docs/dev/decisions/0107-a-rollout-is-a-client.md.
//
// Package plan is the pure planner, stack derives a project's networks and services, review finds what a file loses
// across hosts, compose reads Compose's model, and hostconn connects to a host.
package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/hostconn"
	"github.com/heddle-net/heddle/rollout/stack"
)

// Options describe a rollout.
type Options struct {
	Timeouts
	Hosts        []sshdial.Host               // they narrow the file's hosts, if it has any
	SelectedHost func() (sshdial.Host, error) // if there are neither
	Services     []string                     // the default is all
	Compose      compose.CLI
	Pull         string // overrides pull_policy
	Build        bool
	Recreate     bool // unchanged containers are replaced too
	DryRun       bool
	Send         []string // the project's files that the hosts get, whatever copies they have
	Command      []string // the command line, for remedies that extend it

	AllowDowntime bool          // stop-first applies wherever it is needed
	Strict        bool          // a risk is refused
	RiskPause     time.Duration // after the warnings about risks

	Progress func(line string)
	Note     func(line string)    // receives the plan and its risks
	Suggest  func(lines []string) // receives the lines that resolve its notes and risks, unless LinesToAdd has them
}

// Timeouts limit the waits for each service on each host.
type Timeouts struct {
	Ready time.Duration // for new containers, for other nodes and for another rollout
	Drain time.Duration // for busy connections
}

var errInterrupted = errors.New("interrupted")

type rollout struct {
	Options
	project        *compose.Project
	snapshot       snapshot
	placements     map[string]placement
	fileNamesHosts bool
	stack          *stack.Stack // nil without `stack: true`
	definitions    *definitions // likewise

	hosts         []*host               // all that are connected
	instances     map[string][]*service // of each service, on its targeted hosts
	endpoints     []overlay.Endpoint    // of the project, before the rollout
	strangers     []overlay.Endpoint    // all others
	isViewPartial bool                  // no manager has listed the endpoints
	risks         []risk
	fixes         []compose.Fix // for all notes, risks and refusals
	printing      sync.Mutex

	isDeploying  atomic.Bool
	hasSucceeded bool

	mu         sync.Mutex // guards the following, and each service's isUpdating
	failedHost *host
	rejected   map[string]bool // by compose.Service.ImageKey
}

// Run checks all hosts, and then updates each service on one at a time. If an update fails, it also returns
// what each host runs now.
func Run(ctx context.Context, options Options) ([]Replica, error) {
	r, err := newRollout(ctx, options)
	if err == nil {
		defer r.close()
		r.printScope()
		err = r.mergeErrors(r.prepare(ctx))
	}
	if err == nil && !r.DryRun {
		err = r.updateDefinitions(ctx, false)
	}
	if ctx.Err() != nil {
		err = errInterrupted
	}
	if err != nil {
		return nil, errors.Join(err, errors.New("no container was changed"))
	}
	if r.DryRun {
		return nil, nil
	}

	r.isDeploying.Store(true)
	for _, h := range r.hosts {
		h.connectOldContainers(ctx)
	}
	if err := r.deploy(ctx); err != nil {
		return r.survey(context.WithoutCancel(ctx)), err
	}
	r.hasSucceeded = true
	return nil, r.updateDefinitions(ctx, true)
}

func newRollout(ctx context.Context, options Options) (r *rollout, err error) {
	r = &rollout{Options: options, instances: map[string][]*service{}, rejected: map[string]bool{}}
	if r.project, err = compose.Load(ctx, r.Compose, r.Services); err != nil {
		return nil, err
	}
	for _, warning := range r.project.Warnings {
		r.Progress("compose: " + warning)
	}
	r.fileNamesHosts = len(r.project.ListedHosts()) > 0
	r.placements, err = place(r.project, options)
	return r, err
}

func (r *rollout) close() {
	for _, h := range r.hosts {
		h.close()
	}
}

func (r *rollout) warn(format string, args ...any) {
	r.Progress("warning: " + fmt.Sprintf(format, args...))
}

// services returns every service on every host.
func (r *rollout) services() (all []*service) {
	for _, h := range r.hosts {
		all = append(all, h.services...)
	}
	return all
}

// targets returns the hosts to update. A host that the command line repeats is repeated here, and refused later.
func (r *rollout) targets() (targets []sshdial.Host) {
	if !r.fileNamesHosts {
		return r.placements[r.project.Selected[0].Name].targeted
	}
	for _, s := range r.project.Selected {
		targets = append(targets, r.placements[s.Name].targeted...)
	}
	slices.SortFunc(targets, func(a, b sshdial.Host) int { return cmp.Compare(a.Name(), b.Name()) })
	return slices.Compact(targets)
}

func (r *rollout) prepare(ctx context.Context) (err error) {
	byAddress := map[sshdial.Host]*host{}
	for _, address := range r.targets() { // one at a time, because ssh may prompt
		if byAddress[address], err = r.connect(ctx, address); err != nil {
			return err
		}
	}
	for _, s := range r.project.Selected {
		for _, address := range r.placements[s.Name].targeted {
			r.instances[s.Name] = append(r.instances[s.Name], byAddress[address].service(s.Name))
		}
	}
	if err := r.lockHosts(ctx); err != nil {
		return err
	}
	if r.project.IsStack {
		if err := cmp.Or(r.readDefinitions(ctx), r.derive(ctx)); err != nil {
			return err
		}
	}
	return r.preflight(ctx)
}

func (r *rollout) connect(ctx context.Context, address sshdial.Host) (*host, error) {
	conn, err := hostconn.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	h := newHost(r, address, conn)
	err = h.wrap(h.identify(ctx))
	if i := slices.IndexFunc(r.hosts, func(other *host) bool { return compareNodes(other, h) == 0 }); i >= 0 && err == nil {
		err = fmt.Errorf("%s and %s are the same node; list it once", r.hosts[i].address, address)
	}
	if err != nil {
		h.close()
		return nil, err
	}
	r.hosts = append(r.hosts, h)
	return h, nil
}

// connectToAll adds the file's other hosts, only to look at them. It continues after a failure.
func (r *rollout) connectToAll(ctx context.Context) (firstErr error) {
	chosen, _ := matchHosts(r.project.ListedHosts(), r.Hosts, r.project.Hosts == nil)
	for _, listed := range r.project.ListedHosts() {
		address := cmp.Or(chosen[listed], listed)
		if slices.ContainsFunc(r.hosts, func(h *host) bool { return h.address == address }) {
			continue
		}
		h, err := r.connect(ctx, address)
		if err != nil {
			firstErr = cmp.Or(firstErr, err)
		} else if err := h.findContainers(ctx); err != nil {
			h.close()
			firstErr, r.hosts = cmp.Or(firstErr, h.wrap(err)), r.hosts[:len(r.hosts)-1]
		}
	}
	return firstErr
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
