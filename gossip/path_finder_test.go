package gossip

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// site runs a pathFinder in virtual time. Addresses that are not in hosts drop all packets.
type site struct {
	*directory
	mu     sync.Mutex
	hosts  map[string]overlay.NodeID // by address
	probes int
	saved  privatePaths
}

func startSite(t *testing.T, own overlay.NodeRecord) *site {
	s := &site{directory: newDirectory(Config{Self: own.Node}, nil, newRevisions())}
	s.add(own)
	f := pathFinder{
		nodes: s.directory, authenticate: s.meet, slots: make(chan struct{}, maxPathProbes),
		onSwitched: func(context.Context, overlay.NodeID, netip.AddrPort) {},
	}
	var done sync.WaitGroup
	done.Go(func() {
		f.run(t.Context(), func(p privatePaths) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.saved = p
		})
	})
	t.Cleanup(done.Wait)
	return s
}

func natRecord(id overlay.NodeID, public, private string) overlay.NodeRecord {
	a := netip.MustParseAddr(public)
	r := overlay.NodeRecord{Node: id, Control: netip.AddrPortFrom(a, 5377), Gossip: netip.AddrPortFrom(a, 5378), DataPath4: a}
	r.Private, _ = netip.ParseAddr(private)
	return r
}

func (s *site) add(r overlay.NodeRecord) {
	s.directory.mu.Lock()
	defer s.directory.mu.Unlock()
	s.addresses.changeAddress(r.Node, s.nodes[r.Node].record.DataPath(), r.DataPath())
	s.nodes[r.Node] = nodeEntry{record: r}
	s.targetsChanged.Send()
}

func (s *site) setHosts(hosts map[string]overlay.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts = hosts
}

func (s *site) meet(ctx context.Context, id overlay.NodeID, at netip.AddrPort) error {
	s.mu.Lock()
	s.probes++
	there := s.hosts[at.Addr().String()]
	s.mu.Unlock()
	switch there {
	case id:
		return nil
	case "":
		<-ctx.Done()
		return ctx.Err()
	}
	return overlay.Errorf(overlay.Denied, "another node responded")
}

// expect advances the time and checks the addresses that are used for a node, and the saved path.
func (s *site) expect(t *testing.T, after time.Duration, id overlay.NodeID, uses, alsoAccepts string) {
	t.Helper()
	time.Sleep(after)
	synctest.Wait()
	r, _ := s.Record(id)
	alt, _ := netip.ParseAddr(alsoAccepts)
	for _, a := range []netip.Addr{r.Control.Addr(), r.Gossip.Addr(), r.DataPath(), s.gossipAddress(id).Addr()} {
		if a.String() != uses || r.AltSource != alt {
			t.Fatalf("node %s is at %s and %s, want %s and %s", id, a, r.AltSource, uses, alt)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.saved[id] != s.PrivatePaths()[id] {
		t.Errorf("saved %v, want %v", s.saved[id], s.PrivatePaths()[id])
	}
}

func TestPrivatePaths(t *testing.T) {
	type hosts = map[string]overlay.NodeID
	const recheck = pathRecheck + time.Minute
	synctest.Test(t, func(t *testing.T) {
		s := startSite(t, natRecord("a", "203.0.113.1", "10.0.0.1"))
		s.setHosts(hosts{"10.0.0.2": "b", "203.0.113.3": "c"})
		s.add(natRecord("b", "203.0.113.2", "10.0.0.2"))
		s.add(natRecord("c", "203.0.113.3", "10.0.0.2")) // in another site
		s.expect(t, publicHeadStart, "b", "10.0.0.2", "203.0.113.2")
		s.expect(t, recheck, "c", "203.0.113.3", "")

		s.setHosts(nil) // b's daemon is down
		s.expect(t, recheck, "b", "10.0.0.2", "203.0.113.2")
		s.setHosts(hosts{"10.0.0.2": "b", "203.0.113.2": "b"}) // the site has hairpin NAT
		s.expect(t, 2*maxPathRetry, "b", "203.0.113.2", "10.0.0.2")
		s.setHosts(hosts{"10.0.0.2": "b"})
		s.expect(t, recheck, "b", "10.0.0.2", "203.0.113.2")
		s.setHosts(hosts{"10.0.0.2": "other"}) // the address was reassigned
		s.expect(t, recheck, "b", "203.0.113.2", "")

		s.setHosts(hosts{"10.0.0.2": "b"})
		s.expect(t, 2*maxPathRetry, "b", "10.0.0.2", "203.0.113.2")
		s.add(natRecord("b", "203.0.113.2", "10.0.0.9")) // a claim is not a proof
		s.expect(t, time.Minute, "b", "203.0.113.2", "")
		s.setHosts(hosts{"10.0.0.9": "b"})
		s.expect(t, 2*maxPathRetry, "b", "10.0.0.9", "203.0.113.2")
		s.setHosts(hosts{"10.0.0.9": "d"})
		s.add(natRecord("d", "203.0.113.4", "10.0.0.9"))
		s.expect(t, publicHeadStart, "d", "10.0.0.9", "203.0.113.4")
		s.expect(t, 0, "b", "203.0.113.2", "")
	})
}

func TestNoPathProbesWithoutNAT(t *testing.T) {
	for name, nodes := range map[string][2]overlay.NodeRecord{
		"LAN":                  {natRecord("a", "10.0.0.1", ""), natRecord("b", "10.0.0.2", "")},
		"public host":          {natRecord("a", "203.0.113.1", ""), natRecord("b", "203.0.113.2", "10.0.0.2")},
		"same private address": {natRecord("a", "203.0.113.1", "10.0.0.1"), natRecord("b", "203.0.113.2", "10.0.0.1")},
		"loopback address":     {natRecord("a", "10.0.0.1", ""), natRecord("b", "203.0.113.2", "127.0.0.1")},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := startSite(t, nodes[0])
			s.add(nodes[1])
			s.expect(t, time.Hour, "b", nodes[1].DataPath().String(), "")
			if s.probes != 0 {
				t.Errorf("%s: %d probes", name, s.probes)
			}
		})
	}
}
