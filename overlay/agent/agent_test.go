package agent

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/immutable"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/plan"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	self  = overlay.NodeID("aa000000000000000000000000000000")
	other = overlay.NodeID("bb000000000000000000000000000000")
	blue  = overlay.NetworkID("b1000000000000000000000000000000")
)

var (
	place      = overlay.Place{Cluster: "c1", Epoch: 1}
	managerKey = ed25519.NewKeyFromSeed(make([]byte, 32))
	nodeKey    = ed25519.NewKeyFromSeed([]byte(strings.Repeat("n", 32)))
)

// fakeEnv is an in-memory fake of all the agent's dependencies. It is safe for concurrent use.
type fakeEnv struct {
	syncHangs    chan struct{} // if set, Sync sends on it and then waits for its context
	stateArrives chan struct{} // if set, AwaitNetwork waits until it is closed

	log     *slog.Logger // nil discards the log
	standIn StandIn
	pass    gate // holds Wait

	mu               sync.Mutex
	cluster          *overlay.ClusterState
	clusterCh        chan struct{}
	peersCh          chan struct{}
	grants           int         // number of requests to the managers
	grantMAC         overlay.MAC // from the last Grant
	grantSize        int         // addresses of each family per grant
	addrLimit        int         // addresses of the network
	lease            overlay.Lease
	released         []overlay.Release
	managersDown     bool
	config           datapath.Config
	gen              uint64
	linkErrs         map[datapath.Owner]error
	published        []overlay.Signed
	publishedCh      chan overlay.Signed // receives each published record
	skipped          []overlay.Version
	peerCompacts     bool // the other node supports compaction
	unacked          []overlay.NodeID
	ackDelay         time.Duration    // time until all peers have acknowledged
	excepted         []overlay.NodeID // from the last PublishToParticipants
	saved            Saved
	saveErr          error
	slow             *slowDisk
	syncErr          error
	setDelay         time.Duration              // how long SetParticipants takes
	tracked          map[overlay.NetworkID]bool // networks passed to SetParticipants
	syncedTooEarly   bool                       // Sync was called before SetParticipants
	ended            chan struct{}
	endedErr         error // returned by the next call to Ended
	links            []string
	randomCalls      uint32 // counter behind Random
	firewallProblems []string
	listening        []datapath.Port // ports that host processes listen on
	def              overlay.Network // definition of network blue
	stated           overlay.Version
	inodes           map[string]uint64 // of namespaces; default 7
	routes           []netip.Prefix
	boot             string
	probeErrs        map[string]string // probe failures by namespace path
	probed           map[string]int    // number of probes by namespace path
	resolverDelay    time.Duration     // how long Resolver.SyncSockets takes
	table            *zone.Table       // the resolver's current table
	unsent           func() int
	watch            *fakeWatch
	closedTap        string
	connected        func(path string) (bool, error)
	usedOnSegment    []netip.Addr // used by other machines on the segment
	claims           []*overlay.Claim
	listenedFor      []netip.Addr                          // addresses passed to Listen
	announced        chan datapath.Announced               // announcements for Listen to report
	nodes            map[overlay.NodeID]overlay.NodeRecord // in addition to the two default nodes

	unknown   map[overlay.NodeID]bool // the nodes for which Knows is false
	removed   overlay.NodeID
	suspended map[overlay.NodeID]time.Time
	fetches   int             // successful calls to Sync
	kernel    *datapath.State // if set, each Config is applied to it

	portScans int                    // calls to ListeningPorts
	scanned   []datapath.PortForward // its last argument
}

// noInode is the inode of a namespace that does not exist.
const noInode = ^uint64(0)

func newFakeEnv() *fakeEnv {
	return &fakeEnv{
		def: blueNet, grantSize: 4, addrLimit: 8, boot: "b1",
		clusterCh:   make(chan struct{}, 1),
		peersCh:     make(chan struct{}, 1),
		ended:       make(chan struct{}),
		publishedCh: make(chan overlay.Signed, 64),
		announced:   make(chan datapath.Announced),
		linkErrs:    map[datapath.Owner]error{},
		probeErrs:   map[string]string{},
		probed:      map[string]int{},
		inodes:      map[string]uint64{},
		saved: Saved{
			Counters: map[overlay.NetworkID]records.Counter{},
			Released: map[overlay.NetworkID][]overlay.GrantedRange{},
		},
		cluster: &overlay.ClusterState{V: 1, Place: place, Level: overlay.Level, Params: overlay.Params{DataPathPort: 4789}, Nodes: map[overlay.NodeID]overlay.Node{
			other: {ID: other, Name: "node-b", Role: overlay.Manager},
		}},
	}
}

type fakeClusterState struct{ *fakeEnv }

func (env fakeClusterState) State() *overlay.ClusterState {
	env.mu.Lock()
	defer env.mu.Unlock()
	return env.cluster
}
func (env fakeClusterState) Changed() <-chan struct{} { return env.clusterCh }

var blueNet = overlay.Network{ID: blue, VNI: overlay.MinVNI, NetworkSpec: overlay.NetworkSpec{
	Name: "blue", Driver: overlay.DriverOverlay, IPv4: true, IPv6: true,
	Subnets: []overlay.Subnet{
		{Prefix: netip.MustParsePrefix("10.20.0.0/24"), Gateway: netip.MustParseAddr("10.20.0.1")},
		{Prefix: netip.MustParsePrefix("fd00:20::/64"), Gateway: netip.MustParseAddr("fd00:20::1")},
	},
}}

func (env *fakeEnv) Grant(_ context.Context, ref string, want int, addrs []netip.Addr, mac overlay.MAC) (NetworkLeases, error) {
	env.mu.Lock()
	defer env.mu.Unlock()
	if env.managersDown {
		return NetworkLeases{}, overlay.Errorf(overlay.Unavailable, "no manager is reachable")
	}
	if ref != "blue" && ref != string(blue) {
		return NetworkLeases{}, overlay.Errorf(overlay.NotFound, "network %q not found", ref)
	}
	env.grants++
	env.grantMAC = mac
	n := min(env.grants*env.grantSize, env.addrLimit)
	if n == (env.grants-1)*env.grantSize && want > 0 {
		return NetworkLeases{}, overlay.Errorf(overlay.Exhausted, "network blue is full")
	}
	l := overlay.Lease{V: 1, Place: place, Network: blue, Node: self, Key: nodeKey.Public().(ed25519.PublicKey), Index: uint64(env.grants)}
	add := func(first string, n int) {
		a := netip.MustParseAddr(first)
		last := a
		for range n - 1 {
			last = last.Next()
		}
		l.Grants = append(l.Grants, overlay.GrantedRange{First: a, Last: last, Index: 1})
	}
	add("10.20.0.2", n)
	add("fd00:20::2", n)
	for _, a := range addrs {
		l.Grants = append(l.Grants, overlay.GrantedRange{First: a, Last: a, Index: uint64(env.grants)})
	}
	return env.grant(l)
}

func (env *fakeEnv) Enter(ctx context.Context, id overlay.NetworkID) (NetworkLeases, error) {
	env.mu.Lock()
	defer env.mu.Unlock()
	if env.managersDown {
		return NetworkLeases{}, overlay.Errorf(overlay.Unavailable, "no manager is reachable")
	}
	env.grants++
	return env.grant(overlay.Lease{V: 1, Place: place, Network: id, Node: self, Key: nodeKey.Public().(ed25519.PublicKey), Index: uint64(env.grants)})
}

func (env *fakeEnv) AwaitNetwork(context.Context, overlay.NetworkID) {
	if env.stateArrives != nil {
		<-env.stateArrives
	}
}

func (env *fakeEnv) Refill(ctx context.Context, id overlay.NetworkID) (NetworkLeases, error) {
	return env.Grant(ctx, string(id), 0, nil, overlay.MAC{})
}

func (env *fakeEnv) Move(ctx context.Context, id overlay.NetworkID, _ string, addrs []netip.Addr) (NetworkLeases, error) {
	return env.Grant(ctx, string(id), 0, addrs, overlay.MAC{})
}

// Release verifies a release and removes its addresses from the lease.
func (env *fakeEnv) Release(_ context.Context, s overlay.Signed) (NetworkLeases, error) {
	env.mu.Lock()
	defer env.mu.Unlock()
	if env.managersDown {
		return NetworkLeases{}, overlay.Errorf(overlay.Unavailable, "no manager is reachable")
	}
	r, err := overlay.Trust{Place: place}.CheckRelease(s, self, nodeKey.Public().(ed25519.PublicKey))
	if err != nil {
		return NetworkLeases{}, err
	}
	env.released = append(env.released, r)
	l := env.lease
	l.Index++
	l.Grants, _ = overlay.Split(l.Grants, r.Grants)
	return env.grant(l)
}

// grant signs l and returns it as the managers would. The caller must hold mu.
func (env *fakeEnv) grant(l overlay.Lease) (NetworkLeases, error) {
	env.lease = l
	s, err := overlay.Sign(overlay.DomainLease, managerKey, l)
	return NetworkLeases{Network: env.def, Leases: map[overlay.NodeID]overlay.Signed{self: s}, Revision: env.cluster.Revision + l.Index}, err
}

func (env *fakeEnv) Publish(ctx context.Context, _ overlay.NetworkID, r []overlay.Signed, _ overlay.Signed) ([]overlay.NodeID, error) {
	env.mu.Lock()
	env.published = append(env.published, r...)
	for _, s := range r {
		env.publishedCh <- s
	}
	unacked, acks := env.unacked, env.ackDelay
	env.mu.Unlock()
	if acks > 0 {
		select {
		case <-time.After(acks):
		case <-ctx.Done():
			unacked = []overlay.NodeID{other}
		}
	}
	return unacked, nil
}

func (env *fakeEnv) Resume(id overlay.NetworkID, r []overlay.Signed, lease overlay.Signed) error {
	noWait, cancel := context.WithCancel(context.Background())
	cancel()
	_, err := env.Publish(noWait, id, r, lease)
	return err
}

func (env *fakeEnv) Skip(_ overlay.NetworkID, from, to overlay.Version) {
	env.mu.Lock()
	defer env.mu.Unlock()
	for v := from; v.Compare(to) <= 0; v.Number++ {
		env.skipped = append(env.skipped, v)
	}
}

func (env *fakeEnv) Sync(ctx context.Context, id overlay.NetworkID, _ overlay.Signed) error {
	if env.syncHangs != nil {
		env.syncHangs <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	}
	env.mu.Lock()
	defer env.mu.Unlock()
	env.syncedTooEarly = env.syncedTooEarly || !env.tracked[id]
	if env.syncErr == nil {
		env.fetches++
	}
	return env.syncErr
}

func (env *fakeEnv) SetParticipants(networks map[overlay.NetworkID][]overlay.NodeID, _ []overlay.NodeID) {
	time.Sleep(env.setDelay)
	env.mu.Lock()
	defer env.mu.Unlock()
	env.tracked = map[overlay.NetworkID]bool{}
	for id := range networks {
		env.tracked[id] = true
	}
}

func (env *fakeEnv) Knows(_ overlay.NetworkID, id overlay.NodeID) bool {
	env.mu.Lock()
	defer env.mu.Unlock()
	return !env.unknown[id]
}

func (env *fakeEnv) Removed(id overlay.NodeID) bool {
	env.mu.Lock()
	defer env.mu.Unlock()
	return id == env.removed
}

func (env *fakeEnv) PeerRoutes() map[overlay.NodeID]pair.Use { return nil }

func (env *fakeEnv) RoundTrip() time.Duration { return 0 }

func (env *fakeEnv) Suspended() map[overlay.NodeID]time.Time {
	env.mu.Lock()
	defer env.mu.Unlock()
	return env.suspended
}

func (env *fakeEnv) Claims(overlay.NetworkID) []*overlay.Claim {
	env.mu.Lock()
	defer env.mu.Unlock()
	return slices.Clone(env.claims)
}

func (env *fakeEnv) PriorVersion(overlay.NetworkID) overlay.Version {
	env.mu.Lock()
	defer env.mu.Unlock()
	return env.stated
}

func (env *fakeEnv) Nodes() map[overlay.NodeID]overlay.NodeRecord {
	env.mu.Lock()
	defer env.mu.Unlock()
	peer := overlay.NodeRecord{Name: "node-b", DataPath4: netip.MustParseAddr("192.0.2.2"), MTU: 1500}
	if env.peerCompacts {
		peer.Hello.Reads = overlay.Reads()
	}
	all := map[overlay.NodeID]overlay.NodeRecord{self: {Name: "node-a", DataPath4: netip.MustParseAddr("192.0.2.1"), MTU: 1500}, other: peer}
	maps.Copy(all, env.nodes)
	return all
}

func (env *fakeEnv) NodesVersion() uint64 {
	return uint64(crc32.ChecksumIEEE(fmt.Append(nil, env.Nodes(), env.PeerRoutes())))
}
func (env *fakeEnv) Revision() uint64         { return 0 }
func (env *fakeEnv) Applied(uint64)           {}
func (env *fakeEnv) Changed() <-chan struct{} { return env.peersCh }

func (env *fakeEnv) Set(c datapath.Config) uint64 {
	env.mu.Lock()
	defer env.mu.Unlock()
	env.gen++
	env.config = *c.Flat()
	if env.kernel != nil {
		for _, op := range datapath.Diff(env.kernel, &c) {
			env.kernel.Apply(op)
		}
		env.kernel.NoteApplied(&c)
	}
	return env.gen
}

func (env *fakeEnv) Wait(ctx context.Context, _ uint64, owners ...datapath.Owner) error {
	env.pass.await(ctx)
	env.mu.Lock()
	defer env.mu.Unlock()
	for _, o := range owners {
		for _, l := range env.config.Links {
			if err := env.linkErrs[datapath.Owner(l.Peer.Name)]; err != nil && l.Owner == o {
				return err
			}
		}
		for _, a := range env.config.Addresses {
			if a.Owner == o && slices.Contains(env.usedOnSegment, a.Prefix.Addr()) {
				return datapath.Errorf(datapath.Claimed, "address %s is in use", a.Prefix.Addr())
			}
		}
	}
	return nil
}

func (env *fakeEnv) Inode(path string) (uint64, error) {
	env.mu.Lock()
	defer env.mu.Unlock()
	switch inode := env.inodes[path]; {
	case path == "/missing" || inode == noInode:
		return 0, overlay.Errorf(overlay.NotFound, "namespace %s does not exist", path)
	case inode != 0:
		return inode, nil
	case path == "": // the host's own
		return 1, nil
	}
	return 7, nil
}

// fakeTunnels implements Tunnels.
type fakeTunnels struct{ w *fakeEnv }

func (t fakeTunnels) Tunnels() plan.Tunnels    { return plan.Tunnels{} }
func (t fakeTunnels) Changed() <-chan struct{} { return nil }

func (env *fakeEnv) LinkOf(path string, _ datapath.Owner) (datapath.NS, string, error) {
	inode, err := env.Inode(path)
	return datapath.NS{Path: path, Inode: inode}, "eth0", err
}

func (env *fakeEnv) Listen(ctx context.Context, at datapath.ListenPoint, report func(datapath.Announced)) error {
	env.set(func() { env.listenedFor = at.Addrs })
	report(datapath.Announced{})
	for {
		select {
		case s := <-env.announced:
			s.Arrived = time.Now()
			report(s)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (*fakeEnv) Announce(datapath.ListenPoint, netip.Addr, datapath.MAC) error { return nil }

func (env *fakeEnv) Routes() ([]netip.Prefix, error) { return env.routes, nil }
func (env *fakeEnv) CheckAddressConflict(_ string, ip netip.Addr) error {
	if slices.Contains(env.usedOnSegment, ip) {
		return datapath.Errorf(datapath.Claimed, "address %s is in use", ip)
	}
	return nil
}
func (env *fakeEnv) LinkNames(datapath.NS) ([]string, error)   { return env.links, nil }
func (env *fakeEnv) Err(datapath.Owner) error                  { return nil }
func (env *fakeEnv) ProcessOnPort(datapath.Port) string        { return "nginx (PID 7)" }
func (env *fakeEnv) FirewallProblems(bool, ...uint16) []string { return env.firewallProblems }

func (env *fakeEnv) ListeningPorts(among ...datapath.PortForward) ([]datapath.Port, error) {
	env.mu.Lock()
	defer env.mu.Unlock()
	env.portScans, env.scanned = env.portScans+1, among
	return env.listening, nil
}

func (env *fakeEnv) Load() (Saved, error) {
	env.mu.Lock()
	defer env.mu.Unlock()
	return env.saved, nil
}

func (env *fakeEnv) Save(c Change) error {
	env.mu.Lock()
	defer env.mu.Unlock()
	if at := env.slow; at != nil && at.hold(c) {
		env.mu.Unlock()
		at.held <- struct{}{}
		<-at.release
		env.mu.Lock()
		if at.err != nil {
			return at.err
		}
	}
	if env.saveErr != nil {
		return env.saveErr
	}
	env.saved.Endpoints = slices.DeleteFunc(env.saved.Endpoints, func(r Row) bool { return slices.Contains(c.Delete, r.ID) })
	if c.Put != nil {
		env.saved.Endpoints = slices.DeleteFunc(env.saved.Endpoints, func(r Row) bool { return r.ID == c.Put.ID })
		env.saved.Endpoints = append(env.saved.Endpoints, *c.Put)
	}
	for _, r := range c.Records {
		env.saved.Records = append(env.saved.Records, r)
		env.saved.Counters[c.Network] = c.Counter
	}
	if c.Floor != (overlay.Version{}) {
		env.saved.Records = slices.DeleteFunc(env.saved.Records, func(r records.Statement) bool { return r.Version().Compare(c.Floor) <= 0 })
	}
	if c.Released != nil {
		env.saved.Released[c.Network] = *c.Released
	}
	if c.Grant != nil {
		env.saved.Networks = append(env.saved.Networks, *c.Grant)
	}
	return nil
}

func (env *fakeEnv) SetTable(t *zone.Table) { env.mu.Lock(); defer env.mu.Unlock(); env.table = t }
func (env *fakeEnv) SyncSockets() bool      { time.Sleep(env.resolverDelay); return false }

func (env *fakeEnv) Started(pid int) (uint64, error) { return uint64(pid) * 10, nil }
func (env *fakeEnv) Ended(ctx context.Context, _ int, _ uint64) error {
	env.mu.Lock()
	err := env.endedErr
	env.endedErr = nil
	env.mu.Unlock()
	if err != nil {
		return err
	}
	select {
	case <-env.ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (env *fakeEnv) Probe(_ context.Context, ns datapath.NS, _ overlay.Health, _ netip.AddrPort) error {
	env.mu.Lock()
	defer env.mu.Unlock()
	env.probed[ns.Path]++
	if reason := env.probeErrs[ns.Path]; reason != "" {
		return errors.New(reason)
	}
	return nil
}

func (env *fakeEnv) Connected(ns datapath.NS, _ []netip.Addr) (bool, error) {
	env.mu.Lock()
	defer env.mu.Unlock()
	if env.connected == nil {
		return false, nil
	}
	return env.connected(ns.Path)
}

// start runs an agent in env until the test ends or stop is called.
func start(t testing.TB, env *fakeEnv) (a *Agent, stop func()) {
	t.Helper()
	return startWithStore(t, env, env)
}

func startWithStore(t testing.TB, env *fakeEnv, store Store) (a *Agent, stop func()) {
	t.Helper()
	a, err := New(Config{
		Self: self, Name: "node-a", Key: nodeKey, Boot: env.boot, Cluster: fakeClusterState{env}, Control: env, Peers: env, Tunnels: fakeTunnels{env}, Datapath: env, Processes: env, Workloads: env, Resolver: env, Store: store, StandIn: env.standIn,
		Random: func(b []byte) {
			env.randomCalls++
			b[0], b[1], b[len(b)-1] = byte(env.randomCalls), byte(env.randomCalls>>8), byte(env.randomCalls>>16)
		}, Log: cmp.Or(env.log, slog.New(slog.NewTextHandler(io.Discard, nil))),
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); _ = a.Run(ctx) }()
	stop = func() { cancel(); <-done }
	t.Cleanup(stop)
	return a, stop
}

func attach(t *testing.T, a *Agent, name string) overlay.Endpoint {
	t.Helper()
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue"})
	if err != nil {
		t.Fatalf("attach %s: %v", name, err)
	}
	return r.Endpoint
}

func detach(ctx context.Context, a *Agent, name, network string) error {
	_, err := a.Detach(ctx, overlay.DetachRequest{Name: name, Network: network})
	return err
}

func TestAttachIsLocalAfterTheFirst(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	first := attach(t, a, "web")
	if first.IPv4.String() != "10.20.0.2/24" || first.IPv6.String() != "fd00:20::2/64" || first.State != overlay.EndpointReady || first.Interface != "eth0" {
		t.Fatalf("first endpoint: %+v", first)
	}
	env.mu.Lock()
	env.managersDown = true
	env.mu.Unlock()
	if e := attach(t, a, "db"); e.IPv4.String() != "10.20.0.3/24" {
		t.Errorf("second endpoint has %s, want 10.20.0.3/24", e.IPv4)
	}
	if retry := attach(t, a, "web"); retry.ID != first.ID {
		t.Errorf("a repeated attach created a second endpoint")
	}
	if len(env.saved.Endpoints) != 2 || len(env.published) != 3 || string(env.published[2].Body) != string(env.published[0].Body) {
		t.Errorf("%d endpoints saved, %d records published; want 2 and 3, the last a repeat of the first", len(env.saved.Endpoints), len(env.published))
	}
	var r overlay.Record
	if err := env.published[1].Decode(overlay.DomainRecord, &r); err != nil || r.Number != 2 || r.Workload != "db" || r.Owner != self {
		t.Errorf("second record: %+v, %v", r, err)
	}
}

// The cluster state has the network's services, which a workload may look up as soon as it is attached.
func TestFirstAttachAwaitsTheClusterState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.stateArrives = make(chan struct{})
		a, _ := start(t, env)
		result := make(chan error, 1)
		go func() {
			_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue"})
			result <- err
		}()

		synctest.Wait()
		if len(result) > 0 {
			t.Error("the attach returned before the cluster state had arrived")
		}
		close(env.stateArrives)
		if err := <-result; err != nil {
			t.Error(err)
		}
	})
}

// A change of the host's address replaces the agent, while the request's connection stays open.
func TestAttachEndsWhenTheAgentStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		env.syncHangs = make(chan struct{})
		a, stop := start(t, env)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		result := make(chan error)
		go func() {
			_, err := a.Attach(ctx, overlay.AttachRequest{Name: "web", Network: "blue"})
			result <- err
		}()
		<-env.syncHangs
		synctest.Wait()
		stop()

		// The loop may still have handled the end of the fetch, so any result will do.
		if err := <-result; ctx.Err() != nil {
			t.Errorf("the attach waited for its deadline: %v", err)
		}
	})
}

// Only a network's first attach on a node warns about the host's firewall.
func TestFirstAttachWarnsAboutFirewall(t *testing.T) {
	env := newFakeEnv()
	env.firewallProblems = []string{"chain `inet other forward` drops egress traffic"}
	a, _ := start(t, env)
	for i, name := range []string{"a", "b"} {
		r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: name, Network: "blue"})
		if err != nil || (len(r.Warnings) == 1) != (i == 0) {
			t.Errorf("attach %s: warnings %q, error %v; want a warning only for the first attach", name, r.Warnings, err)
		}
	}
}

func TestLeaseIsRefilledThenFull(t *testing.T) {
	env := newFakeEnv() // 4 addresses per grant, 8 in all
	a, _ := start(t, env)
	seen := map[string]bool{}
	for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
		seen[attach(t, a, name).IPv4.String()] = true
	}
	if len(seen) != 8 {
		t.Fatalf("8 workloads have %d distinct addresses", len(seen))
	}
	_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "i", Network: "blue"})
	if overlay.KindOf(err) != overlay.Exhausted {
		t.Fatalf("ninth attach: got %v, want kind Exhausted", err)
	}
	if err := detach(t.Context(), a, "c", ""); err != nil {
		t.Fatal(err)
	}
	if e := attach(t, a, "i"); e.IPv4.String() != "10.20.0.4/24" {
		t.Errorf("attach after a detach got %s, want the freed address 10.20.0.4/24", e.IPv4)
	}
}

func TestAddressesAreReusedLast(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	freed := attach(t, a, "web").IPv4
	if err := detach(t.Context(), a, "web", "blue"); err != nil {
		t.Fatal(err)
	}
	if e := attach(t, a, "db"); e.IPv4 == freed {
		t.Errorf("a freed address was reused while others were available")
	}
}

func TestAttachErrors(t *testing.T) {
	cases := []struct {
		name    string
		req     overlay.AttachRequest
		prep    func(*fakeEnv)
		kind    overlay.Kind
		wantErr string
	}{
		{"unknown network", overlay.AttachRequest{Name: "x", Network: "red"}, nil, overlay.NotFound, "red"},
		{"bad name", overlay.AttachRequest{Name: "a b", Network: "blue"}, nil, overlay.Invalid, "a b"},
		{"reserved name", overlay.AttachRequest{Name: "heddle-wg", Network: "blue"}, nil, overlay.Invalid, "choose another"},
		{"reserved namespace", overlay.AttachRequest{Name: "x", Network: "blue", Netns: "/run/netns/heddle-b10000000000"}, nil, overlay.Invalid, "heddle reserves"},
		{"no manager", overlay.AttachRequest{Name: "x", Network: "blue"}, func(env *fakeEnv) { env.managersDown = true }, overlay.Unavailable, "no manager"},
		{"no namespace", overlay.AttachRequest{Name: "x", Network: "blue", Netns: "/missing"}, nil, overlay.NotFound, "/missing"},
		{"process in the host's namespace", overlay.AttachRequest{Name: "x", Network: "blue", PID: 1}, func(env *fakeEnv) { env.inodes["/proc/1/ns/net"] = 1 }, overlay.Invalid, "heddle attach x --network blue --host"},
		{"the host's own namespace", overlay.AttachRequest{Name: "x", Network: "blue", Netns: "/host"}, func(env *fakeEnv) { env.inodes["/host"] = 1 }, overlay.Invalid, "--host"},
		{"address outside the subnets", overlay.AttachRequest{Name: "x", Network: "blue", IP: netip.MustParseAddr("10.99.0.1")}, nil, overlay.Invalid, "10.99.0.1"},
		{"interface name in use", overlay.AttachRequest{Name: "x", Network: "blue", Netns: "/ns", IfName: "lan0"}, func(env *fakeEnv) { env.links = []string{"lo", "lan0"} }, overlay.Exists, "lan0"},
		{"full disk", overlay.AttachRequest{Name: "x", Network: "blue"}, func(env *fakeEnv) { env.saveErr = errors.New("no space left on device") }, overlay.Internal, "no space"},
		{"port of a host process", overlay.AttachRequest{Name: "x", Network: "blue", Publish: []overlay.Publish{{Port: 80, Target: 80, Proto: "tcp"}}}, func(env *fakeEnv) {
			env.listening = []datapath.Port{{Proto: "tcp", Port: 80, At: netip.MustParseAddr("192.0.2.1")}}
		}, overlay.InUse, "in use by process nginx (PID 7)"},
		{"port of a service", overlay.AttachRequest{Name: "x", Network: "blue", Publish: []overlay.Publish{{Port: 80, Target: 80, Proto: "tcp"}}}, func(env *fakeEnv) {
			// Use another network, because this node enters the network of an ingress service.
			env.cluster.Services = immutable.Of(map[overlay.ServiceID]overlay.Service{"s": {ID: "s", Network: "red", ServiceSpec: overlay.ServiceSpec{
				Name: "web", Publish: []overlay.Publish{{Port: 80, Target: 8080, Proto: "tcp", Mode: overlay.PublishIngress}},
			}}})
		}, overlay.InUse, "in use by service web"},
		{"kernel error", overlay.AttachRequest{Name: "x", Network: "blue"}, func(env *fakeEnv) { env.linkErrs["eth0"] = overlay.Errorf(overlay.Exists, "foreign eth0") }, overlay.Exists, "foreign"},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			env := newFakeEnv()
			if tc.prep != nil {
				tc.prep(env)
			}
			a, _ := start(t, env)
			_, err := a.Attach(t.Context(), tc.req)
			if overlay.KindOf(err) != tc.kind || !strings.Contains(err.Error(), tc.wantErr) {
				t.Fatalf("got %s %v, want %s with %q", overlay.KindOf(err), err, tc.kind, tc.wantErr)
			}
			rows, err := a.Endpoints(t.Context())
			env.set(func() { // the agent may still be replanning
				if err != nil || len(rows) != 0 || len(env.config.Links) != 0 || len(env.saved.Endpoints) != 0 {
					t.Errorf("the failed attach was not rolled back: %v %v %v", rows, env.config.Links, env.saved.Endpoints)
				}
			})
		})
	}
}

func TestRestartOnAFullDisk(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	attach(t, a, "web")
	env.set(func() { env.published, env.saveErr = nil, errors.New("no space left on device") })
	if err := detach(t.Context(), a, "web", ""); err != nil {
		t.Fatal(err)
	}
	if len(env.published) != 1 || !record(t, env.published[0]).Deleted {
		t.Errorf("published %d records, want only the tombstone", len(env.published))
	}

	for range 2 { // a rejected attach does not make the name known
		_, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "new", Network: "blue"})
		if !errors.Is(err, env.saveErr) {
			t.Errorf("attaching a new workload returned %v, want the disk's error", err)
		}
	}
	attach(t, a, "web")
}

func TestAttachPicksFreeInterfaceName(t *testing.T) {
	env := newFakeEnv()
	env.links = []string{"lo", "eth0"}
	a, _ := start(t, env)
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Netns: "/ns"})
	if err != nil || r.Endpoint.Interface != "eth1" {
		t.Errorf("interface %q, %v; want eth1", r.Endpoint.Interface, err)
	}
	_, err = a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Netns: "/elsewhere"})
	if overlay.KindOf(err) != overlay.Exists {
		t.Errorf("attaching the same workload in another namespace: got %v, want kind Exists", err)
	}
}

func TestRequestedAddressOutsideLease(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", IP: netip.MustParseAddr("10.20.0.77")})
	if err != nil || r.Endpoint.IPv4.String() != "10.20.0.77/24" {
		t.Fatalf("got address %v, error %v; want 10.20.0.77/24", r.Endpoint.IPv4, err)
	}
	_, err = a.Attach(t.Context(), overlay.AttachRequest{Name: "db", Network: "blue", IP: netip.MustParseAddr("10.20.0.77")})
	if overlay.KindOf(err) != overlay.Exists || !strings.Contains(err.Error(), "web") {
		t.Errorf("requesting an address in use: got %v, want kind Exists naming web", err)
	}
}

func TestAttachReportsUnresponsiveNodes(t *testing.T) {
	env := newFakeEnv()
	env.unacked = []overlay.NodeID{other}
	a, _ := start(t, env)
	r, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue"})
	if err != nil || !slices.Equal(r.Silent, []string{"node-b"}) {
		t.Errorf("Silent = %v, error %v; want [node-b]", r.Silent, err)
	}
}

// After a restart, the endpoints are unchanged and record numbers continue.
func TestRestart(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, stop := start(t, env)
	before := attach(t, a, "web")
	attach(t, a, "db")
	if err := detach(t.Context(), a, "db", ""); err != nil {
		t.Fatal(err)
	}
	stop()
	env.published, env.managersDown = nil, true // the cluster state also predates the attach
	a, _ = start(t, env)
	rows, err := a.Endpoints(t.Context())
	if err != nil || len(rows) != 1 || rows[0].ID != before.ID || rows[0].IPv4 != before.IPv4 {
		t.Fatalf("after a restart: %+v %v", rows, err)
	}
	if len(env.published) != 2 {
		t.Errorf("republished %d records, want the endpoint and the tombstone", len(env.published))
	}
	if e := attach(t, a, "new"); e.IPv4.String() != "10.20.0.4/24" {
		t.Errorf("the new endpoint got %s, want an address that was not just freed", e.IPv4)
	}
	var r overlay.Record
	if err := env.published[2].Decode(overlay.DomainRecord, &r); err != nil || r.Number != 4 {
		t.Errorf("the next change has number %d (%v), want 4", r.Number, err)
	}
}

// Participants must be set before Sync. Otherwise the network would look empty, and the entries for
// remote endpoints would be removed.
func TestParticipantsAreSetBeforeSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		env := newFakeEnv()
		a, stop := start(t, env)
		attach(t, a, "web")
		stop()
		env.tracked, env.syncedTooEarly, env.setDelay = nil, false, time.Millisecond
		_, stop = start(t, env)
		defer stop()
		time.Sleep(time.Second)
		env.set(func() {
			if env.syncedTooEarly || !env.tracked[blue] {
				t.Error("Sync was called before SetParticipants")
			}
		})
	})
}

func TestRemovedNetworkAndNode(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	attach(t, a, "web")
	env.set(func() {
		env.cluster = &overlay.ClusterState{V: 1, Revision: 99, Place: place, Nodes: map[overlay.NodeID]overlay.Node{}}
	})
	for range 2 { // the second send returns only after the loop has received the first
		env.clusterCh <- struct{}{}
	}
	rows, err := a.Endpoints(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if len(rows) != 0 {
		t.Errorf("endpoints remain after their network was removed: %v", rows)
	}
}

// A workload is detached when its process exits, even if the first attempt to watch it failed.
func TestSessionEnds(t *testing.T) {
	for _, watchErr := range []error{nil, errors.New("too many open files")} {
		synctest.Test(t, func(t *testing.T) { testSessionEnds(t, watchErr) })
	}
}

func testSessionEnds(t *testing.T, watchErr error) {
	env := newFakeEnv()
	env.endedErr = watchErr
	a, stop := start(t, env)
	defer stop()
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "job", Network: "blue", Session: 42}); err != nil {
		t.Fatal(err)
	}
	close(env.ended)
	for s := range env.publishedCh {
		var r overlay.Record
		if err := s.Decode(overlay.DomainRecord, &r); err != nil {
			t.Fatal(err)
		}
		if r.Deleted {
			break
		}
	}
	if rows, err := a.Endpoints(t.Context()); err != nil || len(rows) != 0 {
		t.Errorf("endpoints remain after the process exited: %v, %v", rows, err)
	}
}
