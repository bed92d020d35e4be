package containerengine

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"os"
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
	reconnectInterval = time.Second // between attempts to connect to the engine
	// settleTime is the delay before a second pass after an event, because the engine reports some
	// events before its lists reflect them.
	settleTime     = time.Second
	resyncInterval = 30 * time.Second // between passes when there are no events
	callTimeout    = 10 * time.Second // for one request, during which the engine may call heddle
	shortTimeout   = 3 * time.Second  // for inspecting a container, which may be starting

	// oldestMinor is the oldest supported minor version of the Docker API, that of Docker 20.10.
	// Podman reports 40 up to version 4.1, but supports everything that heddle needs.
	oldestMinor   = 41
	ipv6OnlyMinor = 48 // Docker 28.0, the first with IPv6-only networks
)

// Networks provides access to heddle's networks.
type Networks interface {
	Mapping
	// Networks returns the networks in the node's local state.
	Networks() iter.Seq2[overlay.NetworkID, overlay.Network]
	// FetchNetworks fetches all networks from the managers. Only their names and labels are set.
	FetchNetworks(context.Context) (map[overlay.NetworkID]overlay.Network, error)
	// UpdateNetwork returns the network's labels after the update.
	UpdateNetwork(context.Context, overlay.NetworkID, overlay.NetworkUpdate) (map[string]string, error)
	// Self returns this node's ID and name, which are empty outside a cluster.
	Self() (overlay.NodeID, string)
}

// Workloads provides access to this node's workloads.
type Workloads interface {
	Endpoints(context.Context) ([]overlay.Endpoint, error)
	Describe(context.Context, overlay.Description) error
	Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Supersede detaches a container's manual endpoint in favor of Docker's in the same network. It
	// returns an InUse error instead if an option would be lost.
	Supersede(ctx context.Context, manual, docker overlay.EndpointID) error
	// Release detaches the endpoint of a container that exited while heddle was down, and keeps its
	// addresses for its next start.
	Release(context.Context, overlay.Endpoint) error
}

// Follower synchronizes one container engine with heddle whenever the engine is running.
type Follower struct {
	*Client
	networks     Networks
	workloads    Workloads
	log          *slog.Logger
	networkLoop  *syncLoop
	workloadLoop *syncLoop
	usageLoop    *syncLoop
	mirrors      map[overlay.NetworkID]mirror // owned by networkLoop
	destroyed    atomic.Pointer[time.Time]    // when the engine last reported a removal
	duplicates   duplicates
	pass         atomic.Pointer[syncPass]
	endpoints    map[string]endpointInfo      // by Docker endpoint ID; owned by workloadLoop
	images       map[string]map[string]string // labels by image ID; owned by workloadLoop
	stateChanged wake.Signal                  // the cluster state has changed
}

// syncLoop is the state of one reconcile loop. The loops run independently, because the engine may
// block on other services while it creates a network.
type syncLoop struct {
	changed wake.Signal // something has changed in the engine or in heddle

	mu       sync.Mutex
	problems []string
}

func newSyncLoop() *syncLoop { return &syncLoop{changed: wake.New()} }

// currentProblems returns the problems found by the last pass.
func (s *syncLoop) currentProblems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problems
}

// replace replaces the problems and returns those that are new.
func (s *syncLoop) replace(problems []string) (added []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range problems {
		if !slices.Contains(s.problems, p) {
			added = append(added, p)
		}
	}
	s.problems = problems
	return added
}

// NewFollower returns a follower of the engine at a Unix socket. It does not connect. If n is nil,
// no networks are mirrored into the engine.
func NewFollower(socket string, n Networks, w Workloads, log *slog.Logger) *Follower {
	return &Follower{
		Client: NewClient(socket), networks: n, workloads: w, log: log.With("engine", socket),
		networkLoop: newSyncLoop(), workloadLoop: newSyncLoop(), endpoints: map[string]endpointInfo{},
		usageLoop: newSyncLoop(), mirrors: map[overlay.NetworkID]mirror{}, stateChanged: wake.New(),
		images: map[string]map[string]string{},
	}
}

// Wake signals that the cluster state has changed.
func (f *Follower) Wake() { f.stateChanged.Send() }

// watchNetworks wakes the loops that are affected by changes to the cluster's networks, until ctx
// is done.
func (f *Follower) watchNetworks(ctx context.Context) {
	var known map[overlay.NetworkID]string
	var knownUsers map[overlay.NetworkID]int
	var knownPolicies map[overlay.NetworkID]overlay.PolicyVersion
	for {
		names, users := map[overlay.NetworkID]string{}, map[overlay.NetworkID]int{}
		policies := map[overlay.NetworkID]overlay.PolicyVersion{}
		for id, n := range f.networks.Networks() {
			names[id] = n.Name
			if n.Policy != nil {
				policies[id] = n.PolicyVersion
			}
			if n.Labels[docker.LabelNetwork] != "" {
				users[id] = len(docker.OtherUsers(n.Labels, ""))
			}
		}
		if !maps.Equal(knownUsers, users) {
			f.usageLoop.changed.Send()
		}
		if !maps.Equal(known, names) {
			f.networkLoop.changed.Send()
		}
		if !maps.Equal(knownPolicies, policies) {
			f.workloadLoop.changed.Send()
		}
		known, knownUsers, knownPolicies = names, users, policies
		select {
		case <-ctx.Done():
			return
		case <-f.stateChanged:
		}
	}
}

// Problems returns the current synchronization problems, one line each.
func (f *Follower) Problems() []string {
	return slices.Concat(f.networkLoop.currentProblems(), f.workloadLoop.currentProblems())
}

// Run follows the engine until ctx is done. It keeps reconnecting if the engine is absent or stops.
func (f *Follower) Run(ctx context.Context) {
	defer f.Close()
	for failedBefore := false; ctx.Err() == nil; {
		var problems []string
		err := f.follow(ctx)
		failed := err != nil && !errors.Is(err, ErrAbsent) && ctx.Err() == nil
		// An engine that stops during a request causes one immediate failure, which is not worth
		// reporting.
		if failed && (failedBefore || errors.Is(err, context.DeadlineExceeded)) {
			problems = []string{err.Error()}
		}
		failedBefore = failed
		f.setProblems(f.networkLoop, problems)
		f.setProblems(f.workloadLoop, nil)
		if errors.Is(err, ErrAbsent) {
			f.awaitSocket(ctx)
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(reconnectInterval):
		}
	}
}

// awaitSocket waits for the next poll at which the engine's socket exists, or until ctx is done.
// Most hosts never run one of the engines, and a failed request costs far more than this check.
func (f *Follower) awaitSocket(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-wake.Tick(reconnectInterval):
		}
		if _, err := os.Stat(f.Socket); !errors.Is(err, os.ErrNotExist) {
			return
		}
	}
}

// follow synchronizes with the engine until it stops. It returns an error if the initial version
// request fails.
func (f *Follower) follow(ctx context.Context) error {
	v, err := f.version(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var loops sync.WaitGroup
	defer f.setPass(nil)
	defer loops.Wait()
	defer cancel()
	minor, err := strconv.Atoi(strings.TrimPrefix(v.API, "1."))
	switch {
	case !v.Podman && (err != nil || minor < oldestMinor):
		f.setProblems(f.networkLoop,
			[]string{
				fmt.Sprintf("the container engine at %s is too old for heddle (API %s); upgrade to Docker 20.10 or later, or disable its socket in heddle.toml", f.Socket, v.API),
			})
	case f.networks == nil, v.Podman: // Podman does not support Docker's remote drivers
		loops.Go(func() { f.runLoop(ctx, f.workloadLoop, f.syncManual) })
	default:
		loops.Go(func() {
			f.runLoop(ctx, f.networkLoop, func(ctx context.Context, problem func(error)) {
				f.syncNetworks(ctx, minor >= ipv6OnlyMinor, problem)
			})
		})
		loops.Go(func() { f.runLoop(ctx, f.usageLoop, f.recordUsage) })
		loops.Go(func() { f.watchNetworks(ctx) })
		loops.Go(func() { f.restartFailed(ctx) })
		loops.Go(func() {
			f.runLoop(ctx, f.workloadLoop, func(ctx context.Context, problem func(error)) {
				f.syncManual(ctx, problem)
				f.syncNames(ctx, problem)
			})
		})
	}
	err = f.Watch(ctx, func(action string) {
		if action == "destroy" {
			f.destroyed.Store(new(time.Now()))
		}
		// These events change no network, and listing all networks would slow down container
		// starts.
		if action != "connect" && action != "start" {
			f.networkLoop.changed.Send()
		}
		if action != "start" && action != "die" && !strings.HasPrefix(action, "health_status") {
			f.usageLoop.changed.Send()
		}
		f.workloadLoop.changed.Send()
	})
	f.log.Debug("stopped watching the container engine", "err", err)
	return nil
}

func (f *Follower) version(ctx context.Context) (Version, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return f.Version(ctx)
}

// runLoop calls reconcile after every change, and periodically, until ctx is done.
func (f *Follower) runLoop(
	ctx context.Context, s *syncLoop, reconcile func(ctx context.Context, problem func(error)),
) {
	for delay := resyncInterval; ; {
		select {
		case <-ctx.Done():
			return
		case <-s.changed:
			delay = settleTime
		case <-time.After(delay):
			delay = min(3*delay, resyncInterval) // back off gradually, since a failed step may succeed soon
		}
		var problems []string
		reconcile(ctx, func(err error) {
			if err != nil {
				problems = append(problems, strings.ReplaceAll(err.Error(), "\n", "; "))
			}
		})
		if ctx.Err() == nil {
			f.setProblems(s, problems)
		}
	}
}

// endpointsAndContainers returns the local endpoints that match and, if there are any, the engine's
// containers. It ignores a failure to list endpoints, which is expected outside a cluster.
func (f *Follower) endpointsAndContainers(
	ctx context.Context, match func(overlay.Endpoint) bool,
) (local []overlay.Endpoint, containers []Container, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	local, err = f.workloads.Endpoints(ctx)
	local = slices.DeleteFunc(local, func(e overlay.Endpoint) bool { return !match(e) })
	if err != nil || len(local) == 0 {
		return nil, nil, nil
	}
	containers, err = f.Containers(ctx)
	return local, containers, err
}

// syncNames gives workloads created through Docker's driver protocol the names of their containers.
func (f *Follower) syncNames(ctx context.Context, problem func(error)) {
	local, containers, err := f.endpointsAndContainers(ctx, func(e overlay.Endpoint) bool {
		return e.Labels[docker.LabelEndpoint] != ""
	})
	problem(err)
	if len(local) == 0 || err != nil {
		return
	}
	if err := f.locate(ctx, containers, local); err != nil {
		problem(err)
		return
	}
	for _, e := range local {
		if e.State == overlay.EndpointLost &&
			f.endpoints[e.Labels[docker.LabelEndpoint]].container == "" {
			// The container exited while heddle was down.
			problem(f.detach(ctx, e))
		}
	}
	if err := f.resolveDoubleConnections(ctx, local); err != nil {
		problem(err)
		return
	}
	f.checkLabels(containers, local, problem)
	f.checkDNSServers(containers, local, problem)
	ignored, containers := f.ignoredLabels(ctx, containers, local, problem)
	updates, problems := describe(containers, f.endpoints, local, ignored)
	for _, p := range problems {
		problem(errors.New(p))
	}
	for _, d := range updates {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		if err := f.workloads.Describe(call, d); err != nil {
			problem(fmt.Errorf("failed to register the DNS name of container %s: %w", d.Name,
				err))
		}
		cancel()
	}
}

// locate finds the container of each Docker endpoint. While a container is starting or being
// connected, the endpoint appears only when the network is inspected. Aliases are available once
// the container runs.
func (f *Follower) locate(
	ctx context.Context, containers []Container, local []overlay.Endpoint,
) error {
	exists, unlocated := map[string]bool{}, map[overlay.NetworkID]bool{}
	for _, e := range local {
		id := e.Labels[docker.LabelEndpoint]
		exists[id] = true
		if e.State == overlay.EndpointLost {
			delete(f.endpoints, id) // the engine may no longer have it
		}
		if f.endpoints[id].container == "" {
			unlocated[e.NetworkID] = true
		}
	}
	maps.DeleteFunc(f.endpoints, func(id string, _ endpointInfo) bool { return !exists[id] })
	if len(unlocated) > 0 {
		if err := f.findContainers(ctx, unlocated); err != nil {
			return err
		}
	}
	for id, p := range f.endpoints {
		if p.inspected || !slices.ContainsFunc(containers, func(c Container) bool {
			return c.ID == p.container && c.Running
		}) {
			continue
		}
		c, err := f.inspect(ctx, p.container)
		if err != nil {
			f.log.Debug("failed to get container aliases", "err", err)
			continue
		}
		for _, at := range c.Networks {
			if at.EndpointID == id {
				f.endpoints[id] = endpointInfo{p.container, slices.Concat(at.Aliases, at.DNSNames), c.DNS, true}
			}
		}
	}
	return nil
}

// findContainers looks for containers in the engine networks that may map to the given heddle networks.
func (f *Follower) findContainers(ctx context.Context, in map[overlay.NetworkID]bool) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	engine, err := f.Client.Networks(ctx)
	cluster := maps.Collect(f.networks.Networks())
	for _, n := range engine {
		if id, known := heddleNetwork(n, cluster); known && !in[id] {
			continue
		}
		if n.Driver != Driver && n.Driver != swarmDriver {
			continue
		}
		n, err := f.Network(ctx, n.ID)
		if err != nil && overlay.KindOf(err) != overlay.NotFound { // the network may have just been removed
			return err
		}
		for id, c := range n.Containers {
			// Until a container joins, Docker lists the endpoint under "ep-" and its own ID.
			unjoined := strings.HasPrefix(id, "ep-")
			if f.endpoints[c.EndpointID].container == "" && !unjoined {
				f.endpoints[c.EndpointID] = endpointInfo{container: id}
			}
		}
	}
	return err
}

// syncManual reattaches manually attached containers after a restart, and detaches removed ones.
func (f *Follower) syncManual(ctx context.Context, problem func(error)) {
	local, containers, err := f.endpointsAndContainers(ctx, func(e overlay.Endpoint) bool {
		return e.Container.Engine == f.Socket
	})
	problem(err)
	if err != nil {
		return
	}
	byContainer := map[string][]overlay.Endpoint{}
	for _, e := range local {
		byContainer[e.Container.ID] = append(byContainer[e.Container.ID], e)
	}
	for id, all := range byContainer {
		i := slices.IndexFunc(containers, func(c Container) bool { return c.ID == id })
		call, cancel := context.WithTimeout(ctx, callTimeout)
		switch {
		case i < 0:
			for _, e := range all {
				problem(f.detach(ctx, e))
			}
		case containers[i].Running:
			c, err := f.inspect(ctx, id)
			if err == nil && c.Running {
				err = f.workloads.Reattach(call, overlay.ContainerRef{Engine: f.Socket, ID: id},
					c.PID)
			}
			if err != nil {
				problem(fmt.Errorf("failed to reattach container %s: %w", containers[i].Name,
					err))
			}
		}
		cancel()
	}
}

// detach removes a container's endpoint without a grace period, since no process is left to finish
// its connections.
func (f *Follower) detach(ctx context.Context, e overlay.Endpoint) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := f.workloads.Detach(ctx, overlay.DetachRequest{
		Name: e.Name, Network: string(e.NetworkID), Grace: new(time.Duration),
	})
	if overlay.KindOf(err) == overlay.NotFound {
		return nil
	}
	return err
}

// inspect calls Container with a short timeout, so that a starting container does not block the
// loop.
func (f *Follower) inspect(ctx context.Context, id string) (Container, error) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()
	return f.Container(ctx, id)
}

// setProblems stores a loop's problems and logs the new ones.
func (f *Follower) setProblems(s *syncLoop, problems []string) {
	for _, p := range s.replace(problems) {
		f.log.Warn(p)
	}
}
