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
	quickPasses   = 4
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
	var earlier flows
	for pass := 1; ctx.Err() == nil; pass++ {
		all, listErr := s.trackedFlows()
		maps.DeleteFunc(all, func(_ tuple, f flow) bool { return !f.entry.IsDNAT() })
		stuck, guarded := s.classify(all, earlier)
		earlier = all
		err = cmp.Or(err, listErr, s.forget(stuck))

		wait := handshakeTime
		if pass >= quickPasses || len(all) == 0 {
			if len(guarded) == 0 {
				break
			}
			wait = relistInterval
		}
		if guardErr := s.guard(ctx, guarded, wait); guardErr != nil {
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

// guard waits for d, and meanwhile deletes each entry that captures a new connection.
func (s scope) guard(ctx context.Context, guarded flows, d time.Duration) error {
	if len(guarded) == 0 {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
		return nil
	}

	w, err := s.openWire(ctx, s.NS, openingsTo(guarded.servers()))
	if err != nil {
		return err
	}
	defer w.close()
	host, err := s.openWire(ctx, datapath.NS{}, nil)
	if err != nil {
		return err
	}
	defer host.close()

	for p := range w.receive(time.Now().Add(d)) {
		f, captured := guarded[p.tuple]
		if !captured || !p.opensConnection() {
			continue
		}
		delete(guarded, p.tuple)
		if err := s.forget(flows{p.tuple: f}); err != nil {
			return err
		}

		if p.link == s.Uplink.Link && p.proto == "tcp" { // the client would repeat it only after a second
			syn := segment{from: p.client.Addr(), to: p.server.Addr(), header: p.header}
			host.send(s.Uplink.HostLink, syn.frame(s.Uplink.HostMAC, s.Uplink.MAC))
		}
	}
	return w.err
}
