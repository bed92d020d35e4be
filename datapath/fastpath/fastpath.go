// Package fastpath carries frames between workloads of overlays by eBPF, past the bridge, and where
// nobody else has a say on the underlay also past the VXLAN device and the host's IP stack.
//
// It is a cache of what the reconciler wants: forwarding entries, source guards and the allow-set.
// A frame that the programs (bpf/fastpath.c) can't vouch for takes the kernel's own way, which is
// always complete. So an entry may come late, but must go at once: Update takes entries away, and
// Run does all that takes time.
package fastpath

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/reconcile"
	"github.com/heddle-net/heddle/internal/wake"
)

const (
	// Lifetime is how long the programs work without a daemon, which would tell them of a new rule
	// in the firewall, or of a workload that has moved.
	Lifetime = 10 * time.Second

	sweepEvery = 2 * time.Second        // between two looks for what the kernel does not tell of
	settleTime = 100 * time.Millisecond // from a change until new links get their programs
	restTime   = 20 * time.Millisecond  // between two rounds at least, however much changes
)

// Reconciler makes the links that get programs.
type Reconciler interface {
	Wanted() *datapath.Config
	Status() reconcile.Status
	Wait(ctx context.Context, generation uint64, owners ...datapath.Owner) error
	RoundEnded() <-chan struct{}
	CountDrift(kind string, repairs int)
}

// Host knows the underlay.
type Host interface {
	Underlay(local netip.AddrPort, nodes []netip.Addr) (hostinfo.Underlay, error)
	WatchUnderlay(ctx context.Context, changed func()) error
}

// Config says where this node is, and what it loads.
type Config struct {
	Places netns.Places
	Dir    string // for pins, directly in a bpffs; it is the fast path's alone
	Object []byte // as Object has it; nil turns the fast path off
}

// Loop keeps the programs and their maps. Any goroutine may call its methods.
type Loop struct {
	cfg        Config
	reconciler Reconciler
	host       Host
	log        *slog.Logger
	forwarding forwarding
	syncs      chan chan struct{} // each is closed after a round
	changed    wake.Signal
}

// New makes a loop that does nothing before Run.
func New(r Reconciler, h Host, cfg Config, log *slog.Logger) *Loop {
	l := &Loop{
		cfg: cfg, reconciler: r, host: h, log: log,
		syncs: make(chan chan struct{}), changed: wake.New(),
	}
	l.forwarding.use(nil, errUnused)
	return l
}

// Update brings the maps to what the reconciler wants now, as far as links have their programs.
func (l *Loop) Update() { l.forwarding.follow(l.reconciler.Wanted) }

// Changed signals that the host's path is another. It is for one receiver.
func (l *Loop) Changed() <-chan struct{} { return l.changed }

// Sync returns when all was looked at once more, and is as wanted as far as it can be.
func (l *Loop) Sync(ctx context.Context) error {
	done := make(chan struct{})
	for asks := l.syncs; ; asks = nil {
		select {
		case asks <- done:
		case <-done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Run works until ctx ends, and leaves programs and maps for the next daemon.
func (l *Loop) Run(ctx context.Context) error {
	expireAll(l.cfg.Dir) // until they are known to be right
	defer l.forwarding.close()
	hostChanged := wake.New()
	var watch sync.WaitGroup
	defer watch.Wait()
	watch.Go(func() {
		if err := l.host.WatchUnderlay(ctx, hostChanged.Send); err != nil {
			l.log.Warn("the fast path sees changes of the host late", "err", err)
		}
	})
	sweep := time.NewTicker(sweepEvery)
	defer sweep.Stop()
	w := worker{Loop: l, underlayLink: unknownLink}
	var settled <-chan time.Time
	for ended := l.reconciler.RoundEnded(); ctx.Err() == nil; {
		select {
		case <-ctx.Done():
		case <-ended:
			if ended = l.reconciler.RoundEnded(); w.sawRepair() {
				w.round(ctx, everything)
			} else if settled == nil {
				settled = time.After(settleTime)
			}
		case <-settled:
			settled = nil
			w.round(ctx, newLinks)
		case <-hostChanged:
			if w.objects != nil {
				w.round(ctx, theHost)
				time.Sleep(restTime)
			}
		case <-sweep.C:
			w.round(ctx, someNetworks)
		case done := <-l.syncs:
			w.round(ctx, everything)
			close(done)
		}
	}
	return ctx.Err()
}
