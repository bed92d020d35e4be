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
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/observed"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
	"github.com/heddle-net/heddle/overlay/plugin/overrides"
	"github.com/heddle-net/heddle/overlay/problem"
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
	droppingMinor = 52 // Docker 29, which disconnects a container whose join fails
)

// Networks provides access to heddle's networks, and to what the Docker driver stores about them.
type Networks interface {
	Cluster
	Mapping
	ConnectionStore
	MembershipStore
	RepetitionStore
}

// Cluster is the node's part of Networks.
type Cluster interface {
	// Networks returns the networks in the node's local state.
	Networks() iter.Seq2[overlay.NetworkID, overlay.Network]
	// FetchNetworks fetches all networks from the managers. Only their names and labels are set.
	FetchNetworks(context.Context) (map[overlay.NetworkID]overlay.Network, error)
	// UpdateNetwork returns the network's labels after the update.
	UpdateNetwork(context.Context, overlay.NetworkID, overlay.NetworkUpdate) (map[string]string, error)
	// Self returns this node's ID and name, which are empty outside a cluster.
	Self() (overlay.NodeID, string)
	// Availability returns this node's availability, which is active outside a cluster.
	Availability() overlay.Availability
}

// Workloads provides access to this node's workloads.
type Workloads interface {
	Agent
	// Release detaches the endpoint of a container that exited while heddle was down, and keeps its
	// addresses for its next start.
	Release(context.Context, overlay.Endpoint) error
}

// Agent is the node's part of Workloads. The Docker driver has the rest.
type Agent interface {
	Endpoints(context.Context) ([]overlay.Endpoint, error)
	Describe(context.Context, overlay.Description) error
	// RenameContainer passes a container's name on to the endpoints that were attached manually.
	RenameContainer(ctx context.Context, container overlay.ContainerRef, name string) error
	// SetEngineNetworks records the networks of running containers, by endpoint.
	SetEngineNetworks(context.Context, map[overlay.EndpointID]observed.Engine) error
	Reattach(ctx context.Context, container overlay.ContainerRef, pid int) error
	Detach(context.Context, overlay.DetachRequest) (overlay.DetachReply, error)
	// Supersede detaches a container's manual endpoint in favor of Docker's in the same network. It
	// returns an InUse error instead if an option would be lost.
	Supersede(ctx context.Context, manual, docker overlay.EndpointID) error
	// SetContainerHealth sets the Container.Health of running containers, by endpoint.
	SetContainerHealth(context.Context, map[overlay.EndpointID]string) error
	// SetDNSServers sets the servers that resolve a container's external names.
	SetDNSServers(context.Context, overlay.EndpointID, overlay.DNSServers) error
	// SetContainerStopping stops new connections to a container that should exit within the timeout.
	SetContainerStopping(ctx context.Context, endpoints []overlay.EndpointID, timeout time.Duration) error
}

// Follower synchronizes one container engine with heddle whenever the engine is running.
type Follower struct {
	*Client
	// Overrides, if set before Run, is kept in step with the engine's containers.
	Overrides *overrides.Keeper

	networks  Networks
	workloads Workloads
	log       *slog.Logger

	inventory *inventory

	inventoryLoop *syncLoop
	networkLoop   *syncLoop
	workloadLoop  *syncLoop
	usageLoop     *syncLoop
	restartLoop   *syncLoop
	recordLoop    *syncLoop
	stateChanged  wake.Signal // the cluster state has changed
	called        wake.Signal // see Called

	lastDestroy atomic.Pointer[time.Time] // when the engine last reported a removal
	pass        atomic.Pointer[syncPass]
	renames     atomic.Uint64 // as in observed.Engine
	duplicates  duplicates

	// bypassedDNS has the containers for which a policy overrides dockerd's DNS servers: the network's name, by container ID.
	bypassedDNS atomic.Pointer[map[string]string]

	presence      presence
	dropsNetworks atomic.Bool // see docker.FailedInJoin
	followsPodman atomic.Bool // the engine is running, and is Podman

	attempts startAttempts

	connectionsMu sync.Mutex // held while the saved connections are changed

	networksMu sync.Mutex // held while the engine's networks are changed
	withdrawn  bool       // the engine must not get networks any more; guarded by networksMu

	mirrors     map[overlay.NetworkID]mirror // owned by networkLoop
	imageLabels map[string]map[string]string // by image ID; owned by workloadLoop
}

// NewFollower returns a follower of the engine at a Unix socket. It does not connect. If networks
// is nil, no networks are mirrored into the engine.
func NewFollower(socket string, networks Networks, workloads Workloads, log *slog.Logger) *Follower {
	f := &Follower{
		Client:        newClient(socket, dialIfRunning(socket)),
		networks:      networks,
		workloads:     workloads,
		log:           log.With("engine", socket),
		inventoryLoop: newSyncLoop(),
		networkLoop:   newSyncLoop(),
		workloadLoop:  newSyncLoop(),
		usageLoop:     newSyncLoop(),
		restartLoop:   newSyncLoop(),
		recordLoop:    newSyncLoop(),
		stateChanged:  wake.New(),
		called:        wake.New(),
		mirrors:       map[overlay.NetworkID]mirror{},
		imageLabels:   map[string]map[string]string{},
	}
	f.inventory = newInventory(f.Client, f.containerChanged)
	f.resetPass()
	return f
}

// Close ends the follower's requests, and closes its connections.
func (f *Follower) Close() {
	f.inventory.reset()
	f.Client.Close()
}

func (f *Follower) loops() []*syncLoop {
	return []*syncLoop{f.inventoryLoop, f.networkLoop, f.usageLoop, f.workloadLoop, f.restartLoop, f.recordLoop}
}

// Wake signals that the cluster state has changed.
func (f *Follower) Wake() { f.stateChanged.Send() }

// watchNetworks wakes the loops that are affected by changes to the cluster's networks, until ctx
// is done.
func (f *Follower) watchNetworks(ctx context.Context) {
	var previous networkSummary
	for {
		current := f.summarizeNetworks()
		if !maps.Equal(previous.users, current.users) {
			f.usageLoop.changed.Send()
		}
		if !maps.Equal(previous.names, current.names) {
			f.networkLoop.changed.Send()
		}
		if !maps.Equal(previous.policies, current.policies) {
			f.workloadLoop.changed.Send()
		}
		mayAdmitMore := previous.availability != current.availability || !maps.Equal(previous.names, current.names)
		if mayAdmitMore {
			f.attempts.hurry()
			f.restartLoop.changed.Send()
		}
		previous = current

		select {
		case <-ctx.Done():
			return
		case <-f.stateChanged:
		}
	}
}

// networkSummary holds the properties of the cluster's networks that the loops depend on.
type networkSummary struct {
	names    map[overlay.NetworkID]string
	users    map[overlay.NetworkID]int // number of hosts that use a network created through Docker
	policies map[overlay.NetworkID]overlay.PolicyVersion

	availability overlay.Availability // of this node
}

func (f *Follower) summarizeNetworks() networkSummary {
	s := networkSummary{
		names:    map[overlay.NetworkID]string{},
		users:    map[overlay.NetworkID]int{},
		policies: map[overlay.NetworkID]overlay.PolicyVersion{},

		availability: f.networks.Availability(),
	}
	for id, n := range f.networks.Networks() {
		s.names[id] = n.Name
		if n.Policy != nil {
			s.policies[id] = n.PolicyVersion
		}
		if n.Labels[docker.LabelNetwork] != "" {
			s.users[id] = len(docker.OtherUsers(n.Labels, ""))
		}
	}
	return s
}

// Problems returns the current synchronization problems.
func (f *Follower) Problems() (all []problem.Problem) {
	for _, loop := range f.loops() {
		for _, p := range problem.FromMessages(problem.EngineSync, problem.Subject{}, loop.currentProblems()...) {
			if loop == f.restartLoop { // it reports only what the operator's drain or pause keeps down
				p.Severity = problem.Advice
			}
			all = append(all, p)
		}
	}
	return slices.Compact(all)
}

// Run follows the engine until ctx is done. It keeps reconnecting if the engine is absent or stops.
func (f *Follower) Run(ctx context.Context) {
	defer f.Close()

	failedBefore := false
	for ctx.Err() == nil {
		err := f.follow(ctx)
		failed := err != nil && !errors.Is(err, ErrAbsent) && ctx.Err() == nil

		// An engine that stops during a request causes one immediate failure, which is not worth
		// reporting.
		var problems []string
		if failed && (failedBefore || errors.Is(err, context.DeadlineExceeded)) {
			problems = []string{err.Error()}
		}
		failedBefore = failed
		f.setProblems(f.inventoryLoop, problems)
		for _, loop := range f.loops()[1:] {
			f.setProblems(loop, nil)
		}

		if errors.Is(err, ErrAbsent) {
			f.awaitSocket(ctx)
			continue
		}
		if errors.Is(err, context.DeadlineExceeded) { // a waiting request notices at once when the API opens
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
		case <-f.called:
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
	f.presence.asking()
	v, err := f.versionWithTimeout(ctx)
	f.presence.answered(err)
	if err != nil {
		f.resetPass() // a refusal does not apply to the next engine
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	var loops sync.WaitGroup
	endPasses := f.refusePass // unless the engine lets heddle watch it
	defer func() { endPasses() }()
	defer f.inventory.reset()
	defer loops.Wait()
	defer cancel()

	f.followsPodman.Store(v.Podman)
	defer f.followsPodman.Store(false)

	start := sync.OnceFunc(func() { // from now on, no event is missed
		endPasses = f.resetPass
		f.inventory.reset()
		f.startLoops(ctx, &loops, v)
	})
	err = f.Watch(ctx, func(event Event) {
		start()
		f.handleEvent(ctx, event)
	})
	f.log.Debug("stopped watching the container engine", "err", err)
	return nil
}

func (v Version) isTooOld() bool {
	minor, err := v.minor()
	return !v.Podman && (err != nil || minor < oldestMinor)
}

// startLoops starts the loops that an engine of the given version supports.
func (f *Follower) startLoops(ctx context.Context, loops *sync.WaitGroup, v Version) {
	if v.isTooOld() {
		tooOld := fmt.Sprintf(
			"the container engine at %s is too old for heddle (API %s); upgrade to Docker 20.10 or later, or disable its socket in heddle.toml",
			f.Socket, v.API)
		f.setProblems(f.networkLoop, []string{tooOld})
		return
	}

	minor, _ := v.minor()
	f.dropsNetworks.Store(minor >= droppingMinor)
	loops.Go(func() { f.runLoop(ctx, f.inventoryLoop, f.pollInventory) })
	if f.networks == nil || v.Podman { // Podman does not support Docker's remote drivers
		syncWorkloads := func(ctx context.Context, report func(error)) {
			f.syncManual(ctx, report)
			f.syncLifecycles(ctx, nil, report)
			f.syncPodmanDNS(ctx, report)
			report(f.syncOverrides(ctx))
		}
		loops.Go(func() { f.runLoop(ctx, f.workloadLoop, syncWorkloads) })
		return
	}

	syncNetworks := func(ctx context.Context, report func(error)) {
		f.networksMu.Lock()
		defer f.networksMu.Unlock()
		if f.withdrawn {
			f.refusePass()
			report(errWithdrawn)
			return
		}
		f.syncNetworks(ctx, minor >= ipv6OnlyMinor, report)
	}
	syncWorkloads := func(ctx context.Context, report func(error)) {
		f.syncManual(ctx, report)
		f.syncLifecycles(ctx, f.syncNames(ctx, report), report)
		report(f.syncOverrides(ctx))
	}
	loops.Go(func() { f.runLoop(ctx, f.networkLoop, syncNetworks) })
	loops.Go(func() { f.runLoop(ctx, f.usageLoop, f.recordUsage) })
	loops.Go(func() { f.watchNetworks(ctx) })
	loops.Go(func() { f.runLoop(ctx, f.restartLoop, f.restartStranded) })
	loops.Go(func() { f.runLoop(ctx, f.recordLoop, f.recordConnections) })
	loops.Go(func() { f.runLoop(ctx, f.workloadLoop, syncWorkloads) })
}

func (f *Follower) versionWithTimeout(ctx context.Context) (Version, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return f.Version(ctx)
}
