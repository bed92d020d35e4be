package containerengine

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

const (
	retryEvery = time.Second // looks for an engine that is absent
	// after news: an engine tells some things before its lists have them
	settleTime = time.Second
	lookEvery  = 30 * time.Second // when nothing has happened for long
	callTime   = 10 * time.Second // for one request, behind which the engine may ask heddle
	askTime    = 3 * time.Second  // for a look at a container, which may be starting

	// of version 1 of Docker's API: 20.10. Podman says 40 up to its 4.1, and has all
	// that is asked of it
	oldestMinor = 41
	sixMinor    = 48 // the first with networks that have no IPv4: 28.0
)

// Networks are the cluster's.
type Networks interface {
	// Networks are those that this node knows of. It asks nobody.
	Networks() iter.Seq2[overlay.NetworkID, overlay.Network]
	// AskNetworks asks the managers for all, with no more than their names and labels.
	AskNetworks(context.Context) (map[overlay.NetworkID]overlay.Network, error)
	// UpdateNetwork returns the network's labels after the update.
	UpdateNetwork(context.Context, overlay.NetworkID, overlay.NetworkUpdate) (map[string]string, error)
	// RemoveIfUnused removes a network that was created through Docker, unless another host needs it.
	RemoveIfUnused(context.Context, overlay.NetworkID) error
	// Self returns this node's ID and name, which are empty outside a cluster.
	Self() (overlay.NodeID, string)
}

// Workloads are this node's own.
type Workloads interface {
	Endpoints(context.Context) ([]overlay.Endpoint, error)
	Describe(context.Context, overlay.Description) error
	Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Release takes off what a container had that has ended while heddle was away, for
	// its next start.
	Release(context.Context, overlay.Endpoint) error
}

// Follower keeps one engine and heddle in step, for as long as there is an engine.
type Follower struct {
	*Client
	networks  Networks
	workloads Workloads
	log       *slog.Logger
	shows     *side
	names     *side
	usage     *side
	mirrors   map[overlay.NetworkID]mirror // owned by shows
	destroyed atomic.Pointer[time.Time]    // when the engine last reported a removal
	pass      atomic.Pointer[pass]
	places    map[string]place // of Docker's endpoints, by their IDs. Of names
	facts     wake.Signal      // the cluster's networks may have changed
}

// side is one half of the work, which does not wait for the other: the engine may ask others before
// it has made a network.
type side struct {
	news wake.Signal // something has changed, here or there

	mu       sync.Mutex
	problems []string
}

func newSide() *side { return &side{news: wake.New()} }

// standing is what stands in the way.
func (s *side) standing() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problems
}

// replace replaces what stands in the way, and says what of it is new.
func (s *side) replace(problems []string) (fresh []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range problems {
		if !slices.Contains(s.problems, p) {
			fresh = append(fresh, p)
		}
	}
	s.problems = problems
	return fresh
}

// NewFollower makes a follower of the engine at a unix socket. It does not connect. Without
// networks the engine has none of the cluster's.
func NewFollower(socket string, n Networks, w Workloads, log *slog.Logger) *Follower {
	return &Follower{
		Client: NewClient(socket), networks: n, workloads: w, log: log.With("engine", socket),
		shows: newSide(), names: newSide(), places: map[string]place{},
		usage: newSide(), mirrors: map[overlay.NetworkID]mirror{}, facts: wake.New(),
	}
}

// Wake says that the facts have changed.
func (f *Follower) Wake() { f.facts.Send() }

// heed has the engine asked when facts have changed that were about networks, until ctx ends.
func (f *Follower) heed(ctx context.Context) {
	var known map[overlay.NetworkID]string
	var knownUsers map[overlay.NetworkID]int
	for {
		names, users := map[overlay.NetworkID]string{}, map[overlay.NetworkID]int{}
		for id, n := range f.networks.Networks() {
			names[id] = n.Name
			if n.Labels[docker.LabelNetwork] != "" {
				users[id] = len(docker.OtherUsers(n.Labels, ""))
			}
		}
		if !maps.Equal(knownUsers, users) {
			f.usage.news.Send()
		}
		if !maps.Equal(known, names) {
			f.shows.news.Send()
		}
		known, knownUsers = names, users
		select {
		case <-ctx.Done():
			return
		case <-f.facts:
		}
	}
}

// Problems are what stands between the engine and heddle, one line each.
func (f *Follower) Problems() []string {
	return slices.Concat(f.shows.standing(), f.names.standing())
}

// Run follows the engine until ctx ends. An engine that is absent or ends is looked for again.
func (f *Follower) Run(ctx context.Context) {
	defer f.Close()
	for failedBefore := false; ctx.Err() == nil; {
		var problems []string
		err := f.follow(ctx)
		failed := err != nil && !errors.Is(err, ErrAbsent) && ctx.Err() == nil
		// An engine that ends while it is asked fails once, and without delay.
		if failed && (failedBefore || errors.Is(err, context.DeadlineExceeded)) {
			problems = []string{err.Error()}
		}
		failedBefore = failed
		f.setProblems(f.shows, problems)
		f.setProblems(f.names, nil)
		select {
		case <-ctx.Done():
		case <-time.After(retryEvery):
		}
	}
}

// follow works beside one life of the engine. Its error is of one that is there and
// can't be followed.
func (f *Follower) follow(ctx context.Context) error {
	v, err := f.version(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var sides sync.WaitGroup
	defer f.setPass(nil)
	defer sides.Wait()
	defer cancel()
	minor, err := strconv.Atoi(strings.TrimPrefix(v.API, "1."))
	switch {
	case !v.Podman && (err != nil || minor < oldestMinor):
		f.setProblems(f.shows,
			[]string{
				fmt.Sprintf("the container engine at %s is too old for heddle (API %s); upgrade it to Docker 20.10 or later, or leave it alone by the socket's line in heddle.toml", f.Socket, v.API),
			})
	case f.networks == nil, v.Podman: // which has no such drivers
		sides.Go(func() { f.align(ctx, f.names, f.attached) })
	default:
		sides.Go(func() {
			f.align(ctx, f.shows, func(ctx context.Context, problem func(error)) {
				f.shown(ctx, minor >= sixMinor, problem)
			})
		})
		sides.Go(func() { f.align(ctx, f.usage, f.recordUsage) })
		sides.Go(func() { f.heed(ctx) })
		sides.Go(func() { f.revive(ctx) })
		sides.Go(func() {
			f.align(ctx, f.names, func(ctx context.Context, problem func(error)) {
				f.attached(ctx, problem)
				f.named(ctx, problem)
			})
		})
	}
	err = f.Watch(ctx, func(action string) {
		if action == "destroy" {
			f.destroyed.Store(new(time.Now()))
		}
		// These change no network, and to list them all would slow down a container's start.
		if action != "connect" && action != "start" {
			f.shows.news.Send()
		}
		if action != "start" && action != "die" && !strings.HasPrefix(action, "health_status") {
			f.usage.news.Send()
		}
		f.names.news.Send()
	})
	f.log.Debug("the container engine is not followed any more", "err", err)
	return nil
}

func (f *Follower) version(ctx context.Context) (Version, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	return f.Version(ctx)
}

// align does what there is to do on one side, each time that something changes, until ctx ends.
func (f *Follower) align(
	ctx context.Context, s *side, do func(ctx context.Context, problem func(error)),
) {
	for again := lookEvery; ; {
		select {
		case <-ctx.Done():
			return
		case <-s.news:
			again = settleTime
		case <-time.After(again):
			again = min(3*again, lookEvery) // what did not succeed may do so soon
		}
		var problems []string
		do(ctx, func(err error) {
			if err != nil {
				problems = append(problems, strings.ReplaceAll(err.Error(), "\n", "; "))
			}
		})
		if ctx.Err() == nil {
			f.setProblems(s, problems)
		}
	}
}

// both are this node's endpoints that are of a kind and, where there are any, the engine's
// containers. A node in no cluster may have none.
func (f *Follower) both(
	ctx context.Context, is func(overlay.Endpoint) bool,
) (own []overlay.Endpoint, containers []Container, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	own, err = f.workloads.Endpoints(ctx)
	own = slices.DeleteFunc(own, func(e overlay.Endpoint) bool { return !is(e) })
	if err != nil || len(own) == 0 {
		return nil, nil, nil
	}
	containers, err = f.Containers(ctx)
	return own, containers, err
}

// named gives workloads that came by Docker's protocol the names of their containers.
func (f *Follower) named(ctx context.Context, problem func(error)) {
	own, containers, err := f.both(ctx, func(e overlay.Endpoint) bool {
		return e.Labels[docker.LabelEndpoint] != ""
	})
	problem(err)
	if len(own) == 0 || err != nil {
		return
	}
	if err := f.locate(ctx, containers, own); err != nil {
		problem(err)
		return
	}
	for _, e := range own {
		if e.State == overlay.EndpointLost &&
			f.places[e.Labels[docker.LabelEndpoint]].container == "" {
			// it ended while heddle was away
			problem(f.detach(ctx, e))
		}
	}
	if err := f.detachReplaced(ctx, own); err != nil {
		problem(err)
		return
	}
	news, problems := describe(containers, f.places, own)
	for _, p := range problems {
		problem(errors.New(p))
	}
	for _, d := range news {
		call, cancel := context.WithTimeout(ctx, callTime)
		if err := f.workloads.Describe(call, d); err != nil {
			problem(fmt.Errorf("other workloads don't find container %s by its name: %w", d.Name,
				err))
		}
		cancel()
	}
}

// detachReplaced takes off what was attached to a container by hand in a network that it has from
// Docker by now, which has connected it while it did not run.
func (f *Follower) detachReplaced(ctx context.Context, dockers []overlay.Endpoint) error {
	has := map[string][]overlay.NetworkID{}
	for _, e := range dockers {
		if id := f.places[e.Labels[docker.LabelEndpoint]].container; id != "" {
			has[id] = append(has[id], e.NetworkID)
		}
	}
	own, err := f.workloads.Endpoints(ctx)
	for _, e := range own {
		if slices.Contains(has[e.Container.ID], e.NetworkID) {
			f.log.Info("Docker has connected a container to a network in which it was by hand; that endpoint is detached", "workload", e.Name, "network", e.NetworkName)
			err = errors.Join(err, f.detach(ctx, e))
		}
	}
	return err
}

// locate finds the containers of Docker's endpoints. While a container starts, or gets a further
// network, only the networks know. Its aliases it tells once it runs.
func (f *Follower) locate(
	ctx context.Context, containers []Container, own []overlay.Endpoint,
) error {
	there, new := map[string]bool{}, map[overlay.NetworkID]bool{}
	for _, e := range own {
		id := e.Labels[docker.LabelEndpoint]
		there[id] = true
		if e.State == overlay.EndpointLost {
			delete(f.places, id) // the engine may have it no more
		}
		if f.places[id].container == "" {
			new[e.NetworkID] = true
		}
	}
	maps.DeleteFunc(f.places, func(id string, _ place) bool { return !there[id] })
	if len(new) > 0 {
		if err := f.search(ctx, new); err != nil {
			return err
		}
	}
	for id, p := range f.places {
		if p.looked || !slices.ContainsFunc(containers, func(c Container) bool {
			return c.ID == p.container && c.Running
		}) {
			continue
		}
		c, err := f.look(ctx, p.container)
		if err != nil {
			f.log.Debug("ask for the aliases of a container", "err", err)
			continue
		}
		for _, at := range c.Places {
			if at.EndpointID == id {
				f.places[id] = place{p.container, slices.Concat(at.Aliases, at.DNSNames), true}
			}
		}
	}
	return nil
}

// search looks for containers in those of the engine's networks that may stand for some of ours.
func (f *Follower) search(ctx context.Context, in map[overlay.NetworkID]bool) error {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	engine, err := f.Client.Networks(ctx)
	ours := maps.Collect(f.networks.Networks())
	for _, n := range engine {
		if id, known := of(n, ours); known && !in[id] {
			continue
		}
		if n.Driver != Driver && n.Driver != swarmDriver {
			continue
		}
		n, err := f.Network(ctx, n.ID)
		if err != nil && overlay.KindOf(err) != overlay.NotFound { // it may go just now
			return err
		}
		for id, c := range n.Containers {
			// which Docker puts before the endpoint's own ID until then
			unjoined := strings.HasPrefix(id, "ep-")
			if f.places[c.EndpointID].container == "" && !unjoined {
				f.places[c.EndpointID] = place{container: id}
			}
		}
	}
	return err
}

// attached follows the containers that workloads were attached to by hand.
func (f *Follower) attached(ctx context.Context, problem func(error)) {
	own, containers, err := f.both(ctx, func(e overlay.Endpoint) bool {
		return e.Container.Engine == f.Socket
	})
	problem(err)
	if err != nil {
		return
	}
	follow := map[string][]overlay.Endpoint{}
	for _, e := range own {
		follow[e.Container.ID] = append(follow[e.Container.ID], e)
	}
	for id, all := range follow {
		i := slices.IndexFunc(containers, func(c Container) bool { return c.ID == id })
		call, cancel := context.WithTimeout(ctx, callTime)
		switch {
		case i < 0:
			for _, e := range all {
				problem(f.detach(ctx, e))
			}
		case containers[i].Running:
			c, err := f.look(ctx, id)
			if err == nil && c.Running {
				err = f.workloads.Reattach(call, overlay.ContainerRef{Engine: f.Socket, ID: id},
					c.PID)
			}
			if err != nil {
				problem(fmt.Errorf("container %s is not attached again: %w", containers[i].Name,
					err))
			}
		}
		cancel()
	}
}

// detach takes off what was a container's. Nothing of it is left that could end its connections.
func (f *Follower) detach(ctx context.Context, e overlay.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	_, err := f.workloads.Detach(ctx, overlay.DetachRequest{
		Name: e.Name, Network: string(e.NetworkID), Grace: new(time.Duration),
	})
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	return err
}

// look is Container for as long as one may take that does not start just now.
func (f *Follower) look(ctx context.Context, id string) (Container, error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	return f.Container(ctx, id)
}

// setProblems keeps what stands in the way on one side, and logs what is new of it.
func (f *Follower) setProblems(s *side, problems []string) {
	for _, p := range s.replace(problems) {
		f.log.Warn(p)
	}
}
