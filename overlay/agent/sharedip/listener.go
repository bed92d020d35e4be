package sharedip

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
)

const (
	lookEvery = time.Second // between two looks for networks in which to listen
	// for all that is said at once, as when a workload takes several addresses over
	settleTime = 20 * time.Millisecond
	// without an answer, an address is another's who answers; it is asked for each second
	quietAfter = 3500 * time.Millisecond
)

// Wanted is where to listen for which addresses, by network.
type Wanted map[overlay.NetworkID]datapath.ListenPoint

// Listener listens in each network in which workloads of this node are allowed addresses beside
// their own.
type Listener struct {
	// Wanted is where to listen now. An error ends the listener.
	Wanted func(context.Context) (Wanted, error)
	// Listen reports who says that it has an address, until ctx ends. It begins with a zero value,
	// from when on nothing is missed.
	Listen func(ctx context.Context, at datapath.ListenPoint, heard func(datapath.Announced)) error
	// Heard takes in what was said in a network.
	Heard func(context.Context, overlay.NetworkID, Said)
	Log   *slog.Logger

	asked chan chan struct{} // to look at once; closed when all are listened for
	ended chan struct{}
}

// New completes a listener, which Run starts.
func New(l Listener) *Listener {
	l.asked, l.ended = make(chan chan struct{}), make(chan struct{})
	return &l
}

// place is where it listens in a network.
type place struct {
	at    string
	stop  context.CancelFunc
	ready chan struct{} // closed when nothing is missed
}

// await returns when nothing is missed, or after a moment in which it can't listen.
func (p place) await(ctx context.Context) {
	select {
	case <-p.ready:
	case <-time.After(lookEvery):
	case <-ctx.Done():
	}
}

// Update returns when nothing is missed that a workload says of addresses which it is allowed by
// now.
func (l *Listener) Update(ctx context.Context, addrs []netip.Addr) {
	if len(addrs) == 0 {
		return
	}
	done := make(chan struct{})
	select {
	case l.asked <- done:
	case <-l.ended:
		return
	case <-ctx.Done():
		return
	}
	select {
	case <-done:
	case <-l.ended:
	case <-ctx.Done():
	}
}

// Run listens until ctx ends.
func (l *Listener) Run(ctx context.Context) {
	places := map[overlay.NetworkID]place{}
	var all sync.WaitGroup
	defer all.Wait()
	defer close(l.ended)
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for asked := (chan struct{})(nil); ; {
		wanted, err := l.Wanted(ctx)
		if err != nil {
			return
		}
		for id, at := range wanted {
			old, listens := places[id]
			if listens && old.at == fmt.Sprint(at) {
				continue
			}
			life, stop := context.WithCancel(ctx)
			p := place{fmt.Sprint(at), stop, make(chan struct{})}
			places[id] = p
			all.Go(func() { l.listenIn(life, id, at, p.ready) })
			if listens { // nothing is missed between the two
				p.await(ctx)
				old.stop()
			}
		}
		for id, p := range places {
			if _, still := wanted[id]; !still {
				p.stop()
				delete(places, id)
			}
		}
		if asked != nil {
			for _, p := range places {
				p.await(ctx)
			}
			close(asked)
		}
		asked = nil
		select {
		case asked = <-l.asked:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// listenIn passes on what workloads of a network say of addresses, all that comes at once together,
// until ctx ends.
func (l *Listener) listenIn(
	ctx context.Context, id overlay.NetworkID, at datapath.ListenPoint, ready chan struct{},
) {
	said := make(chan datapath.Announced, 64)
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() { l.read(ctx, id, at, said, sync.OnceFunc(func() { close(ready) })) })
	answered := map[netip.Addr]map[overlay.MAC]time.Time{}
	for _, ip := range at.Addrs {
		answered[ip] = map[overlay.MAC]time.Time{}
	}
	begun, tick := time.Now(), time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		var all []datapath.Announced
		select {
		case s := <-said:
			time.Sleep(settleTime)
			for all = append(all, s); len(said) > 0; {
				all = append(all, <-said)
			}
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		for _, s := range all {
			answered[s.IP][overlay.MAC(s.MAC)] = time.Now()
		}
		l.Heard(ctx, id, Said{all, func(ip netip.Addr, mac overlay.MAC) bool {
			return time.Since(begun) > quietAfter && time.Since(answered[ip][mac]) > quietAfter
		}})
	}
}

// read hands over what is said in a network until ctx ends, also when that does not stand yet.
func (l *Listener) read(
	ctx context.Context, id overlay.NetworkID, at datapath.ListenPoint,
	said chan<- datapath.Announced,
	ready func(),
) {
	for ctx.Err() == nil {
		err := l.Listen(ctx, at, func(s datapath.Announced) {
			if s == (datapath.Announced{}) {
				ready()
				return
			}
			select {
			case said <- s:
			case <-ctx.Done():
			}
		})
		select {
		case <-time.After(lookEvery / 4):
		case <-ctx.Done():
			return
		}
		l.Log.Debug("listening for addresses again", "network", id, "err", err)
	}
}
