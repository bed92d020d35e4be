package paths

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/paths/pair"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
)

// ProberConfig holds a Prober's dependencies.
type ProberConfig struct {
	Self overlay.NodeID
	Open func(datapath.ProbePoint) (datapath.ProbeSocket, error)
	// RoundTrip estimates the round-trip time to a peer that has not been probed yet.
	RoundTrip func(overlay.NodeID) time.Duration
	// Report is called for each change of a verdict. A path that is not probed has an empty state.
	Report func(id overlay.NodeID, before, after overlay.DataPath)
	Log    *slog.Logger
}

// Prober probes the data path to the peers that are in use or in doubt. It connects the sockets of the
// overlay networks with each path's pair.Evidence, which decides. It is safe for concurrent use.
type Prober struct {
	cfg             ProberConfig
	wake            wake.Signal // requests a step
	impairedChanged wake.Signal
	verdicts        atomic.Pointer[overlay.DataPaths]
	sent            atomic.Uint64
	sockets         sync.WaitGroup

	mu       sync.Mutex
	networks map[overlay.NetworkID]*probedNetwork
	watched  map[dataPathKey]bool
	paths    map[dataPathKey]*probedPath
	byTag    map[uint32]*probedPath
	budget   pair.EchoBudget
}

type dataPathKey struct {
	peer      overlay.NodeID
	encrypted bool
}

// probedPath is a data path that is being probed.
type probedPath struct {
	dataPathKey
	*pair.Evidence
	tag       uint32            // random, so that a node cannot reply for another
	via       overlay.NetworkID // the network that replied last; empty if none reaches the peer
	published overlay.DataPath
}

// verdictChange is a change that has yet to be reported.
type verdictChange struct {
	peer          overlay.NodeID
	before, after overlay.DataPath
}

// NewProber returns a Prober without networks.
func NewProber(cfg ProberConfig) *Prober {
	p := &Prober{
		cfg: cfg, wake: wake.New(), impairedChanged: wake.New(),
		networks: map[overlay.NetworkID]*probedNetwork{},
		paths:    map[dataPathKey]*probedPath{},
		byTag:    map[uint32]*probedPath{},
	}
	p.verdicts.Store(new(overlay.DataPaths))
	return p
}

// DataPaths returns the latest verdicts.
func (p *Prober) DataPaths() overlay.DataPaths { return *p.verdicts.Load() }

// ImpairedChanged signals a change to a path that is or was impaired.
func (p *Prober) ImpairedChanged() <-chan struct{} { return p.impairedChanged }

// Sent returns the number of probes that were sent.
func (p *Prober) Sent() uint64 { return p.sent.Load() }

// Run probes until ctx is done.
func (p *Prober) Run(ctx context.Context) error {
	defer p.close()
	for {
		var due <-chan time.Time
		if next := p.step(time.Now()); !next.IsZero() {
			due = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-p.wake:
		case <-due:
		}
	}
}

// close closes all sockets. SetNetworks must not be called afterwards.
func (p *Prober) close() {
	p.SetNetworks(nil, nil)
	p.sockets.Wait()
}

// step sends the probes that are due and publishes the verdicts. It returns the time of the next step,
// which is zero if nothing is probed.
func (p *Prober) step(now time.Time) (next time.Time) {
	p.mu.Lock()
	changes := p.forgetUnneeded(now)
	next = p.sendDue(now)
	if changes = append(changes, p.newVerdicts()...); len(changes) > 0 {
		p.publish()
	}
	p.mu.Unlock()

	for _, c := range changes {
		if c.before.Impaired() || c.after.Impaired() {
			p.impairedChanged.Send()
		}
		p.cfg.Report(c.peer, c.before, c.after)
	}
	return next
}

func (p *Prober) forgetUnneeded(now time.Time) (changes []verdictChange) {
	for key, path := range p.paths {
		path.Watch(p.watched[key])
		needed := path.Needed(now) || path.published.Impaired() // until its recovery is reported
		if needed && path.via != "" {
			continue
		}

		delete(p.paths, key)
		delete(p.byTag, path.tag)
		if path.published.State != "" {
			changes = append(changes, verdictChange{key.peer, path.published, overlay.DataPath{Encrypted: key.encrypted}})
		}
	}
	return changes
}

func (p *Prober) sendDue(now time.Time) (next time.Time) {
	paths, evidence := make([]*probedPath, 0, len(p.paths)), make([]*pair.Evidence, 0, len(p.paths))
	for _, path := range p.paths {
		paths, evidence = append(paths, path), append(evidence, path.Evidence)
	}

	for _, i := range p.budget.Spend(now, evidence) {
		if p.send(now, paths[i]) {
			paths[i].Sent(now)
			p.sent.Add(1)
		} else {
			paths[i].Skip(now)
		}
	}
	return p.budget.Next(now, evidence)
}

// send sends a path's next probe. Unanswered probes take turns among the networks, because the peer may
// be setting one up or removing it.
func (p *Prober) send(now time.Time, path *probedPath) (sent bool) {
	shared := p.sharedNetworks(path.dataPathKey)
	first := slices.Index(shared, path.via) + path.Attempt(now)
	for i := range shared {
		n := p.networks[shared[(first+i)%len(shared)]]
		to, _ := n.Target(path.peer)
		if n.socket != nil && n.socket.Send(to, uint64(path.tag)<<32|uint64(path.NextSeq())) == nil {
			return true
		}
	}
	return false
}

func (p *Prober) replied(n *probedNetwork, token uint64) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	if path := p.byTag[uint32(token>>32)]; path != nil && p.networks[n.id].reaches(path.dataPathKey) {
		path.via = n.id
		path.Replied(now, uint32(token))
		p.wake.Send()
	}
}

func (p *Prober) newVerdicts() (changes []verdictChange) {
	for _, path := range p.paths {
		verdict := overlay.DataPath{Encrypted: path.encrypted}
		if verdict.State, verdict.Since = path.Verdict(); verdict != path.published {
			changes = append(changes, verdictChange{path.peer, path.published, verdict})
			path.published = verdict
		}
	}
	return changes
}

func (p *Prober) publish() {
	all := overlay.DataPaths{}
	for _, encrypted := range []bool{false, true} { // for a stable order
		for _, path := range p.paths {
			if path.encrypted == encrypted && path.published.State != "" {
				all[path.peer] = append(all[path.peer], path.published)
			}
		}
	}
	p.verdicts.Store(&all)
}

// pathTo returns the path to a peer that n reaches, and starts it if necessary.
func (p *Prober) pathTo(n *probedNetwork, peer overlay.NodeID) *probedPath {
	key := n.key(peer)
	if path := p.paths[key]; path != nil {
		return path
	}

	path := &probedPath{
		dataPathKey: key, Evidence: pair.NewEvidence(p.cfg.RoundTrip(peer)),
		via: n.id, published: overlay.DataPath{Encrypted: key.encrypted},
	}
	for path.tag == 0 || p.byTag[path.tag] != nil {
		path.tag = rand.Uint32()
	}
	p.paths[key], p.byTag[path.tag] = path, path
	p.wake.Send()
	return path
}
