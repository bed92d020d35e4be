//go:build linux

// Package hostdns makes heddle's names resolve on a host that is attached with --dns. It tells
// systemd-resolved to send queries for heddle's domain and for services' aliases to the network's gateway.
// See docs/dev/decisions/0085-names-on-the-host.md.
package hostdns

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay/dns/zone"
)

const (
	// passTimeout bounds one pass, in case systemd-resolved hangs.
	passTimeout = 5 * time.Second
	// retryInterval is the wait after a failed pass or a failed subscription.
	retryInterval = 2 * time.Second
	// A new interface is usually known to systemd-resolved within milliseconds.
	newLinkInterval = 20 * time.Millisecond
	newLinkTimeout  = 5 * time.Second
)

// Keeper keeps systemd-resolved configured for the host's links. The settings outlive the daemon, and
// systemd-resolved drops them when a link is deleted.
type Keeper struct {
	watchHost WatchFunc
	log       *slog.Logger
	links     atomic.Pointer[[]zone.HostLink]
	routing   atomic.Pointer[routing] // nil before the first pass
	changed   wake.Signal

	mu      sync.Mutex       // held during a pass
	indexes map[string]int32 // of the interfaces that earlier passes configured, by name
	errs    map[string]error // of the last pass, by interface name
}

// WatchFunc calls changed once it has subscribed and after each change, until ctx is done.
type WatchFunc func(ctx context.Context, changed func()) error

// NewKeeper returns a Keeper without links. watchHost reports changes of the host's interfaces.
func NewKeeper(watchHost WatchFunc, log *slog.Logger) *Keeper {
	k := &Keeper{watchHost: watchHost, log: log, changed: wake.New(), indexes: map[string]int32{}}
	k.links.Store(new([]zone.HostLink))
	return k
}

// SetLinks replaces the links to configure. It does not block.
func (k *Keeper) SetLinks(links []zone.HostLink) {
	if previous := k.links.Swap(&links); !reflect.DeepEqual(*previous, links) {
		k.changed.Send()
	}
}

// Run applies the settings whenever the links, the host's interfaces or systemd-resolved change, until
// ctx is done. It does not connect to D-Bus before there is a link.
func (k *Keeper) Run(ctx context.Context) error {
	var watchers sync.WaitGroup
	defer watchers.Wait()
	startWatchers := sync.OnceFunc(func() {
		watchers.Go(func() { k.watch(ctx, k.watchHost) })
		watchers.Go(func() { k.watch(ctx, watchResolved) })
	})

	var pace wake.Pace
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-k.changed:
		case <-retry:
		}
		pace.Wait(ctx)
		startWatchers()

		retry = nil
		if slices.ContainsFunc(k.pass(ctx), needsRetry) {
			retry = wake.Tick(retryInterval)
		}
	}
}

// needsRetry reports whether an error may end without a notification.
func needsRetry(err error) bool {
	return !errors.Is(err, errNotRunning) && !errors.Is(err, errOnlyFallback)
}

// watch wakes Run after each change, and subscribes again if the subscription fails. That is not
// logged, because many hosts have no D-Bus.
func (k *Keeper) watch(ctx context.Context, subscribe WatchFunc) {
	for ctx.Err() == nil {
		_ = subscribe(ctx, k.changed.Send)
		select {
		case <-ctx.Done():
		case <-wake.Tick(retryInterval):
		}
	}
}

// Sync applies the settings now. It waits briefly for interfaces that are still being created.
// Failures are logged, and reported by Check.
func (k *Keeper) Sync(ctx context.Context) {
	isNewLink := func(err error) bool { return errors.Is(err, errUnknownLink) }
	deadline := time.Now().Add(newLinkTimeout)
	for slices.ContainsFunc(k.pass(ctx), isNewLink) && time.Now().Before(deadline) {
		select {
		case <-ctx.Done():
			return
		case <-time.After(newLinkInterval):
		}
	}
}

// pass makes systemd-resolved match the links, and returns what failed.
func (k *Keeper) pass(ctx context.Context) (failures []error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	links := *k.links.Load()
	if len(links) == 0 && len(k.indexes) == 0 {
		return nil
	}

	busCtx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	r, hostErr := dialResolved(busCtx)
	if hostErr == nil {
		defer r.close()
		hostErr = cmp.Or(k.revertUnwanted(r, links), k.updateRouting(r, links))
	}
	if hostErr != nil {
		failures = append(failures, hostErr)
		k.routing.CompareAndSwap(nil, &routing{})
	}

	errs := map[string]error{}
	for _, link := range links {
		err := hostErr
		if err == nil {
			err = k.configure(r, link, links)
		}
		if err != nil {
			errs[link.Interface] = err
			failures = append(failures, err)
		}
	}
	if ctx.Err() == nil {
		k.record(errs)
	}
	return failures
}

// revertUnwanted removes the settings of interfaces that are no longer among links. It touches only
// those that this daemon configured, because a user may have made the same settings with resolvectl.
func (k *Keeper) revertUnwanted(r resolved, links []zone.HostLink) error {
	for name, index := range k.indexes {
		if slices.ContainsFunc(links, func(l zone.HostLink) bool { return l.Interface == name }) {
			continue
		}
		// If the interface is gone, so are its settings, and another may have its index.
		if current, _ := interfaceIndex(name); current == index {
			if err := r.revert(index); err != nil && !errors.Is(err, errUnknownLink) {
				return err
			}
		}
		delete(k.indexes, name)
	}
	return nil
}

// configure applies the settings of link, which is one of all.
func (k *Keeper) configure(r resolved, link zone.HostLink, all []zone.HostLink) error {
	index, err := interfaceIndex(link.Interface)
	if err != nil {
		return err
	}
	servers, err := r.servers()
	if err != nil {
		return err
	}

	if servers.dependOnFallback(all) {
		if servers.hasLink(index) {
			err = r.revert(index)
		}
		return cmp.Or(err, errOnlyFallback)
	}

	k.indexes[link.Interface] = index
	return r.route(index, link.Gateway, k.routing.Load().domainsOf(link))
}

// record stores the errors of a pass, and logs the new ones. The caller holds mu.
func (k *Keeper) record(errs map[string]error) {
	for name, err := range errs {
		isNew := k.errs[name] == nil || k.errs[name].Error() != err.Error()
		isExpected := errors.Is(err, errNotRunning) || errors.Is(err, errUnknownLink)
		if isNew && !isExpected {
			k.log.Warn("failed to configure systemd-resolved for heddle's names; run `heddle doctor`",
				"interface", name, "err", err)
		}
	}
	k.errs = errs
}
