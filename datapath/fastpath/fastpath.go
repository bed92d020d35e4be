// Package fastpath forwards overlay traffic with eBPF. The first stage bypasses the bridge. The
// second stage also bypasses the VXLAN device and the host's IP stack, for the nodes whose packets
// the host's firewall and routing policy certainly let through unchanged. In an encrypted network, it
// exchanges VXLAN packets directly with the WireGuard devices. On both stages, shortcuts carry busy
// flows of published ports and egress past the routing and NAT of the network's namespace.
//
// The maps are a cache of the reconciler's desired FDB entries, source guards and VTEP allowlist.
// Any frame that the programs (bpf/fastpath.c) cannot validate takes the regular kernel path, which
// is always complete. An entry may therefore be added late, but must be removed immediately: Update
// removes entries, and Run does the slow work.
package fastpath

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/internal/wake"
)

const (
	// Lifetime is how long the programs keep forwarding without the daemon. After that they could
	// be missing a new firewall rule or a workload that has moved.
	Lifetime = 10 * time.Second

	renewEvery = 2 * time.Second        // also the interval of checks for filters that cause no event
	resyncTime = 30 * time.Second       // the default of Config.Resync and Config.Sweep
	settleTime = 100 * time.Millisecond // delay before new links get their programs
	restTime   = 20 * time.Millisecond  // minimum pause after a pass caused by a host change
)

// Reconciler creates the links that programs are attached to.
type Reconciler interface {
	Wanted() *datapath.Config
	Status() reconcile.Status
	Wait(ctx context.Context, generation uint64, owners ...datapath.Owner) error
	RoundEnded() <-chan struct{}
	OnApplied(func(*datapath.Config))
	CountDrift(kind string, repairs int)
}

// Host inspects and watches the underlay.
type Host interface {
	Underlay(local netip.AddrPort) (hostinfo.Underlay, error)
	Hops(u hostinfo.Underlay, nodes []netip.Addr) (map[netip.Addr]hostinfo.Hop, error)
	CheckLegacyTables() error
	WatchUnderlay(ctx context.Context, changed func()) error
}

// Config configures a Loop.
type Config struct {
	Places netns.Resolver
	Dir    string // a dedicated directory for pins, directly under a bpffs mount
	Object []byte // the ELF file from Object; nil disables the fast path

	// Without lets tests and benchmarks use the fallbacks of older kernels.
	Without []Feature

	// These are bases of wake.ResyncDelay, and 30 s by default.
	Resync time.Duration // for the host, the maps, the conntrack settings and links without a program; grows with the nodes
	Sweep  time.Duration // for the programs on all links; also grows with the links
}

// Loop maintains the programs and their maps. It is safe for concurrent use.
type Loop struct {
	cfg        Config
	reconciler Reconciler
	host       Host
	log        *slog.Logger
	forwarding forwarding
	syncs      chan chan struct{} // each is closed after a pass
	changed    wake.Signal

	shortcutEntries atomic.Int64
}

// New returns a loop that does nothing until Run is called.
func New(r Reconciler, h Host, cfg Config, log *slog.Logger) *Loop {
	cfg.Resync, cfg.Sweep = cmp.Or(cfg.Resync, resyncTime), cmp.Or(cfg.Sweep, resyncTime)
	l := &Loop{
		cfg:        cfg,
		reconciler: r,
		host:       h,
		log:        log,
		syncs:      make(chan chan struct{}),
		changed:    wake.New(),
	}
	l.forwarding.use(nil, errUnused)
	r.OnApplied(l.forgetDecisions)
	return l
}

// forgetDecisions makes a restriction apply to cached flows by the time it is reported as applied.
func (l *Loop) forgetDecisions(applied *datapath.Config) {
	l.ExpireShortcuts()
	if err := l.forwarding.forgetStaleVerdicts(applied); err != nil {
		l.log.Debug("failed to delete cached policy verdicts; they expire within a second", "err", err)
	}
}

// Update syncs the maps with the desired state, for the links whose programs are attached.
func (l *Loop) Update() { l.forwarding.follow(l.reconciler.Wanted) }

// Changed signals that the host's Path has changed. It supports one receiver.
func (l *Loop) Changed() <-chan struct{} { return l.changed }

// Sync runs a full pass and waits for it to finish.
func (l *Loop) Sync(ctx context.Context) error {
	done := make(chan struct{})
	for requests := l.syncs; ; requests = nil {
		select {
		case requests <- done:
		case <-done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Run maintains the fast path until ctx is done. It leaves the programs and maps in place for the
// next daemon.
func (l *Loop) Run(ctx context.Context) error {
	expireAll(l.cfg.Dir) // until the maps have been verified
	defer l.forwarding.close()

	hostChanged := wake.New()
	var unwatched atomic.Bool
	var watch sync.WaitGroup
	defer watch.Wait()
	watch.Go(func() {
		if err := l.host.WatchUnderlay(ctx, hostChanged.Send); err != nil {
			unwatched.Store(true)
			lasting.Warn(l.log, lasting.Never, "failed to watch the underlay; the fast path will detect host changes late", "err", err)
		}
	})

	w := worker{Loop: l, hostChanged: hostChanged, underlayLink: unknownLink}
	renew, resync := wake.Tick(renewEvery), dueIn(l.cfg.Resync, 0)
	var settled <-chan time.Time
	for ended := l.reconciler.RoundEnded(); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-ended:
			ended = l.reconciler.RoundEnded()
			if w.sawRepair() {
				w.round(ctx, everything)
			} else if settled == nil {
				settled = time.After(settleTime)
			}
		case <-settled:
			settled = nil
			w.round(ctx, newLinks)
		case <-hostChanged:
			if w.objects != nil {
				w.hostRead = false
				w.round(ctx, newLinks)
				time.Sleep(restTime)
			}
		case <-renew:
			renew = wake.Tick(renewEvery)
			if time.Now().After(resync) {
				resync = dueIn(l.cfg.Resync, len(w.cached.hops))
				w.hostRead, w.isResyncDue = false, true
			}
			w.hostRead = w.hostRead && !unwatched.Load()
			w.round(ctx, periodic)
		case done := <-l.syncs:
			w.round(ctx, everything)
			close(done)
		}
	}
	return ctx.Err()
}
