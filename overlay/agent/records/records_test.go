package records

import (
	"crypto/ed25519"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/heddle-net/heddle/overlay"
)

// peer models the records that another node holds if no message is lost.
type peer struct {
	floor  overlay.Version
	newest uint64 // incarnation
	held   map[overlay.EndpointID]overlay.Record
}

func (p *peer) receive(t *rapid.T, all []Statement) {
	for _, s := range all {
		var r overlay.Record
		if err := s.Signed.Decode(overlay.DomainRecord, &r); err != nil {
			t.Fatal(err)
		}
		if r.Version().Compare(p.held[r.Endpoint].Version()) > 0 &&
			r.Version().Compare(p.floor) > 0 {
			p.held[r.Endpoint] = r
		}
		if r.Floor > 0 {
			p.floor = overlay.Version{Incarnation: r.Incarnation, Number: r.Floor}
		}
		p.newest = max(p.newest, r.Incarnation)
	}
}

// live returns the endpoints that the peer considers live.
func (p *peer) live() []overlay.EndpointID {
	maps.DeleteFunc(p.held, func(_ overlay.EndpointID, old overlay.Record) bool {
		return old.Version().Compare(p.floor) <= 0 || old.Incarnation < p.newest
	})
	var ids []overlay.EndpointID
	for id, r := range p.held {
		if !r.Deleted {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// After any sequence of attaches, compactions, restarts and restores, a peer sees exactly the live
// endpoints, and neither side keeps many tombstones.
func TestPeerSeesLiveEndpoints(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		ids := 0
		signer := Signer{
			Key: ed25519.NewKeyFromSeed(make([]byte, 32)), Self: "aa",
			NewID: func() overlay.EndpointID { ids++; return overlay.EndpointID(fmt.Sprint(ids)) },
		}
		l, other := Load("b1", Counter{},
			nil), peer{held: map[overlay.EndpointID]overlay.Record{}}
		live := map[overlay.EndpointID]bool{}
		all := func() (out []Endpoint) {
			for id := range live {
				out = append(out, Endpoint{Record: overlay.Record{Endpoint: id}})
			}
			return out
		}
		publish := func(r overlay.Record) {
			s, err := l.Append(signer, r)
			if err != nil {
				t.Fatal(err)
			}
			other.receive(t, append(l.Reissued(), s))
		}
		for range rapid.IntRange(1, 10).Draw(t, "steps") {
			switch rapid.SampledFrom([]string{
				"attach", "churn", "compact", "restart",
				"restore",
			}).Draw(t, "step") {
			case "attach":
				id := signer.NewID()
				live[id] = true
				publish(overlay.Record{Endpoint: id})
			case "churn":
				for range 3 * KeptTombstones / 2 {
					publish(overlay.Record{Endpoint: signer.NewID(), Deleted: true})
				}
			case "compact":
				c, err := l.Compact(signer, all())
				if err != nil {
					t.Fatal(err)
				}
				if other.receive(t, c.Statements); len(c.Statements) > 0 {
					l.Compacted(c)
				}
				other.live()
				if limit := 2*(KeptTombstones+len(live)) + 1; len(l.All()) > limit ||
					len(other.held) > limit {
					t.Fatalf("the log has %d statements and the peer %d, for %d live endpoints",
						len(l.All()), len(other.held), len(live))
				}
			case "restart":
				l = Load("b1", l.Counter(), l.All())
			case "restore":
				remote := overlay.Version(l.Counter())
				l = Load("b1", Counter{}, nil)
				if remote.Number == 0 {
					continue
				}
				if !l.IsBehind(remote) {
					t.Fatalf("IsBehind(%v) = false after a restore", remote)
				}
				s, err := l.Begin(signer, remote.Incarnation+1, all())
				if err != nil {
					t.Fatal(err)
				}
				other.receive(t, s)
				l.FinishReissue(l.Counter().Incarnation)
			}
			if held, want := other.live(), slices.Sorted(maps.Keys(live)); !slices.Equal(held,
				want) {
				t.Fatalf("the peer sees live endpoints %v, want %v", held, want)
			}
		}
	})
}
