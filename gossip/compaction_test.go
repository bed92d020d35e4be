//go:build !race

package gossip

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// owner manages a node's records as the agent does: it attaches and detaches endpoints, and
// compacts tombstones.
type owner struct {
	*peer
	own       map[overlay.EndpointID]overlay.Record
	published []overlay.Signed
}

func (o *owner) publishRecords(rs ...overlay.Record) {
	var signed []overlay.Signed
	for _, r := range rs {
		o.lastNumber++
		r.V, r.Place, r.Network, r.Owner, r.Incarnation, r.Number = 1, testPlace, blue, o.Self, 1, o.lastNumber
		o.own[r.Endpoint] = r
		signed = append(signed, mustSign(o.sim.t, overlay.DomainRecord, keyFor(string(o.Self)), r))
	}
	o.published = append(o.published, signed...)
	o.peer.publishRecords(100*time.Millisecond, signed...)
}

// change attaches or detaches an endpoint.
func (o *owner) change(e int) {
	r := overlay.Record{Endpoint: overlay.EndpointID(fmt.Sprintf("%032x", e+1)), Deleted: true}
	if old, ok := o.own[r.Endpoint]; !ok || old.Deleted {
		r.Deleted, r.Workload, r.MAC, r.IPs = false, "web", overlay.MAC{2, 0, 0, 0, 0, byte(e)}, []netip.Addr{addrAt(0, e)}
	}
	o.publishRecords(r)
}

// compact drops all tombstones except those among the last keep records.
func (o *owner) compact(keep uint64) {
	floor := o.lastNumber - keep
	var republished []overlay.Record
	for id, r := range o.own {
		if r.Number <= floor {
			delete(o.own, id)
			if !r.Deleted {
				republished = append(republished, r)
			}
		}
	}
	o.publishRecords(append(republished, overlay.Record{Endpoint: overlay.EndpointID(fmt.Sprintf("ff%030x", o.lastNumber)), Deleted: true, Floor: floor})...)
}

// restart restarts the owner with the records that it has stored.
func (o *owner) restart() {
	o.stop()
	o.peer = o.sim.start(0)
	for o.Join(context.Background(), []netip.AddrPort{o.sim.peers[1].host.at}) != nil {
		time.Sleep(time.Second)
	}
	var signed []overlay.Signed
	for _, r := range slices.SortedFunc(maps.Values(o.own), func(x, y overlay.Record) int { return x.Version().Compare(y.Version()) }) {
		signed = append(signed, mustSign(o.sim.t, overlay.DomainRecord, keyFor(string(o.Self)), r))
	}
	o.peer.publishRecords(0, signed...)
	o.Skip(blue, overlay.Version{Incarnation: 1, Number: 1}, overlay.Version{Incarnation: 1, Number: o.lastNumber})
}

// replay delivers an old record to a node.
func (o *owner) replay(to *peer, s overlay.Signed) {
	to.records.merge("", []part{{Network: blue, Batches: []batch{{Owner: o.Self, Leases: []overlay.Signed{o.lease}, Records: []record{{Signed: s}}}}}})
}

func (o *owner) live() (ids []overlay.EndpointID) {
	for id, r := range o.own {
		if !r.Deleted {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

func (p *peer) live() (ids []overlay.EndpointID) {
	for _, c := range p.Claims(blue) {
		ids = append(ids, c.Record.Endpoint)
	}
	return ids
}

// Endpoints are attached and detached for a long time under packet loss, partitions and replays of
// old records. In the end, every node has the live endpoints and little else, and replays resurrect
// nothing.
func TestCompactionConverges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSim(t, 5)
		defer w.stop()
		w.startAndJoin()
		w.lan.loss, w.lan.duplication, w.lan.jitter = 0.1, 0.1, 20*time.Millisecond
		o := owner{peer: w.peers[0], own: map[overlay.EndpointID]overlay.Record{}}
		for round := range 24 {
			switch round % 6 {
			case 1, 4:
				side := map[overlay.NodeID]bool{w.all[1+rand.IntN(4)]: true, w.all[1+rand.IntN(4)]: true}
				w.lan.partition(func(from, to overlay.NodeID) bool { return side[from] != side[to] })
			case 3:
				w.lan.heal()
			case 5:
				w.lan.heal()
				w.peers[1+rand.IntN(4)].stop()
			}
			for range 25 {
				o.change(rand.IntN(20))
				o.replay(w.peers[1+rand.IntN(4)], o.published[rand.IntN(len(o.published))])
			}
			if round%2 == 1 {
				o.compact(20)
			}
			for i, p := range w.peers {
				if p.Node.life.Err() != nil {
					w.start(i)
					_ = w.peers[i].Join(context.Background(), []netip.AddrPort{w.peers[0].host.at, w.peers[1].host.at})
				}
			}
			if round == 12 {
				o.restart()
			}
		}
		o.compact(0)
		w.lan.heal()
		w.lan.loss, w.lan.duplication = 0, 0
		w.waitFor(time.Minute, "all nodes converge", func() bool { return w.converged(o.peer) })
		for range 2 {
			for i, p := range w.peers {
				p.records.mu.Lock()
				held := len(p.records.table.Missing(blue, nil)[0].Claims)
				p.records.mu.Unlock()
				if !slices.Equal(p.live(), o.live()) || held > len(o.own) {
					t.Errorf("node %d holds %d records and has live endpoints %v, want %v", i, held, p.live(), o.live())
				}
				for _, s := range o.published {
					o.replay(p, s)
				}
			}
		}
		t.Logf("%d records were published and %d remain, for %d endpoints; the largest frame had %d bytes", len(o.published), len(o.own), len(o.live()), w.lan.largestFrame)
	})
}
