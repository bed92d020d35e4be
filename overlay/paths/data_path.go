package paths

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

// prober probes the data path to the peers that are in use or in doubt. It connects the sockets of the
// overlay networks with each path's pair.Evidence, which decides. It is safe for concurrent use.
type prober struct {
	cfg             Config
	trips           *RoundTrips
	wake            wake.Signal // requests a step
	impairedChanged wake.Signal
	sent            atomic.Uint64
	sockets         sync.WaitGroup

	mu       sync.Mutex
	networks map[overlay.NetworkID]*probedNetwork
	watched  map[dataPathKey]bool
	paths    map[dataPathKey]*probedPath
	byTag    map[uint32]*probedPath
	budget   pair.EchoBudget

	warnedOfLoss time.Time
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

func newProber(cfg Config, trips *RoundTrips) *prober {
	return &prober{
		cfg: cfg, trips: trips, wake: wake.New(), impairedChanged: wake.New(),
		networks: map[overlay.NetworkID]*probedNetwork{},
		paths:    map[dataPathKey]*probedPath{},
		byTag:    map[uint32]*probedPath{},
	}
}

// ImpairedChanged signals a change to a path that is or was impaired.
func (p *prober) ImpairedChanged() <-chan struct{} { return p.impairedChanged }

// ProbesSent returns the number of probes that were sent through the data path.
func (p *prober) ProbesSent() uint64 { return p.sent.Load() }

// close closes all sockets. SetNetworks must not be called afterwards.
func (p *prober) close() {
	p.SetNetworks(nil, nil)
	p.sockets.Wait()
}

// probeDataPaths sends the probes that are due, and passes new verdicts to the snapshot and the pairs.
func (l *loop) probeDataPaths(now time.Time) {
	if l.nextEcho.IsZero() || now.Before(l.nextEcho) {
		return
	}

	p := l.prober
	p.mu.Lock()
	changes := p.forgetUnneeded(now)
	p.compareLoss(now)
	l.nextEcho = p.sendDue(now)
	if changes = append(changes, p.newVerdicts()...); len(changes) > 0 {
		l.newDataPaths = p.verdicts()
	}
	p.mu.Unlock()
	l.publish()

	for _, c := range changes {
		if c.before.Impaired() || c.after.Impaired() {
			p.impairedChanged.Send()
			l.step(c.peer, pair.DataPathChanged(c.after))
		}
		l.cfg.ReportDataPath(c.peer, c.before, c.after)
	}
}

func (p *prober) forgetUnneeded(now time.Time) (changes []verdictChange) {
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

func (p *prober) sendDue(now time.Time) (next time.Time) {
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
func (p *prober) send(now time.Time, path *probedPath) (sent bool) {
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

func (p *prober) replied(n *probedNetwork, token uint64) {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()

	if path := p.byTag[uint32(token>>32)]; path != nil && p.networks[n.id].reaches(path.dataPathKey) {
		path.via = n.id
		path.Replied(now, uint32(token))
		p.wake.Send()
	}
}

func (p *prober) newVerdicts() (changes []verdictChange) {
	for _, path := range p.paths {
		verdict := overlay.DataPath{Encrypted: path.encrypted}
		if verdict.State, verdict.Since = path.Verdict(); verdict != path.published {
			changes = append(changes, verdictChange{path.peer, path.published, verdict})
			path.published = verdict
		}
	}
	return changes
}

func (p *prober) verdicts() overlay.DataPaths {
	all := overlay.DataPaths{}
	for _, encrypted := range []bool{false, true} { // for a stable order
		for _, path := range p.paths {
			if path.encrypted == encrypted && path.published.State != "" {
				all[path.peer] = append(all[path.peer], path.published)
			}
		}
	}
	return all
}

// pathTo returns the path to a peer that n reaches, and starts it if necessary.
func (p *prober) pathTo(n *probedNetwork, peer overlay.NodeID) *probedPath {
	key := n.key(peer)
	if path := p.paths[key]; path != nil {
		return path
	}

	path := &probedPath{
		dataPathKey: key, Evidence: pair.NewEvidence(p.trips.To(peer)),
		via: n.id, published: overlay.DataPath{Encrypted: key.encrypted},
	}
	for path.tag == 0 || p.byTag[path.tag] != nil {
		path.tag = rand.Uint32()
	}
	p.paths[key], p.byTag[path.tag] = path, path
	p.wake.Send()
	return path
}
