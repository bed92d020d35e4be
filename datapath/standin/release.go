package standin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

const (
	// handshakeTime is how long a backend that may still answer gets to complete a handshake. Deleting
	// the entry at that very moment would break the connection.
	handshakeTime = 250 * time.Millisecond
	// quickPasses also catches the entries that a slow update of the rules has let through.
	quickPasses = 4
	// relistInterval is how soon Release notices that the entries that it guards have expired.
	relistInterval = time.Minute
)

// Release lets clients reach another backend from a source port that they have used for a failed one.
// Conntrack would apply the old entry's translation to the new connection.
//
// It deletes the entries without a connection. The others stay until the client opens a new connection
// from their port, which only matters for a silent backend: any other makes the client abort the old
// one. Release returns when no such entry is left or ctx is done.
func (h Host) Release(ctx context.Context, clients datapath.Clients, backends []datapath.FailedBackend) (err error) {
	s := h.scope(clients, backends)
	g := guard{scope: s}
	defer g.close()

	var earlier flows
	for pass := 1; ctx.Err() == nil; pass++ {
		all, listErr := s.trackedFlows()
		maps.DeleteFunc(all, func(_ tuple, f flow) bool { return !f.entry.IsDNAT() })
		stuck, guarded := s.classify(all, earlier)
		earlier = all
		err = cmp.Or(err, listErr, s.forget(stuck))

		wait := handshakeTime
		if pass >= quickPasses || pass > 1 && len(all) == 0 {
			if len(guarded) == 0 {
				break
			}
			wait = relistInterval
		}
		if guardErr := g.wait(ctx, guarded, wait); guardErr != nil {
			return errors.Join(err, ignoreGone(guardErr))
		}
	}
	return err
}

// classify returns the entries to delete now, and those to delete when their port is reused.
func (s scope) classify(all, earlier flows) (stuck, guarded flows) {
	stuck, guarded = flows{}, flows{}
	for t, f := range all {
		silent := s.backends[f.backend].Silent
		hadItsTime := silent || earlier[t].entry.Phase == conntrack.Unconnected
		switch {
		case f.entry.Phase == conntrack.Unconnected && hadItsTime:
			stuck[t] = f
		case silent:
			guarded[t] = f
		}
	}
	return stuck, guarded
}

// guard watches for new connections from the ports of old ones. Its sockets stay open between waits,
// so that it misses none.
type guard struct {
	scope
	network, host *wire
}

func (g *guard) open(ctx context.Context, guarded flows) (err error) {
	if g.network != nil {
		return nil
	}
	if g.network, err = g.openWire(ctx, g.NS, openingsTo(guarded.servers())); err != nil {
		return err
	}
	g.host, err = g.openWire(ctx, datapath.NS{}, nil)
	return err
}

func (g *guard) close() {
	for _, w := range []*wire{g.network, g.host} {
		if w != nil {
			w.close()
		}
	}
}

// wait waits for d, and meanwhile deletes each entry that captures a new connection.
func (g *guard) wait(ctx context.Context, guarded flows, d time.Duration) error {
	if len(guarded) == 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
		return nil
	}
	if err := g.open(ctx, guarded); err != nil {
		return err
	}

	for p := range g.network.receive(time.Now().Add(d)) {
		f, captured := guarded[p.tuple]
		if !captured || !p.opensConnection() {
			continue
		}
		delete(guarded, p.tuple)
		if err := g.forget(flows{p.tuple: f}); err != nil {
			return err
		}

		if p.link == g.Uplink.Link && p.proto == "tcp" { // the client would repeat it only after a second
			syn := segment{from: p.client.Addr(), to: p.server.Addr(), header: p.header}
			g.host.send(g.Uplink.HostLink, syn.frame(g.Uplink.HostMAC, g.Uplink.MAC))
		}
	}
	return g.network.err
}
