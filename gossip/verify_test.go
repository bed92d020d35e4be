package gossip

import (
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestInvalidRecordsInLargeBatch(t *testing.T) {
	b := batch{Leases: []overlay.Signed{lease(t, nodeA), lease(t, nodeB), {}}}
	for i := range 3 * chunkSize {
		b.Records = append(b.Records, record{Signed: endpoint(t, nodeA, uint64(i+1), "10.0.0.2", nil)})
	}
	b.Records[7].Sig = b.Records[8].Sig
	b.Records[150].Signed = endpoint(t, nodeA, 151, "10.0.0.99", nil)
	b.Records[300].Lease, b.Records[301].Lease, b.Records[302].Lease = 1, 2, 3
	wrong := map[int]bool{7: true, 150: true, 300: true, 301: true, 302: true}
	claims, errs := new(verifier).records(trust(t), b)
	for i := range b.Records {
		if (errs[i] != nil) != wrong[i] || !wrong[i] && claims[i].Record.Number != uint64(i+1) {
			t.Errorf("record %d: number %d, error %v", i, claims[i].Record.Number, errs[i])
		}
	}
}

func TestCachedLeaseIsRevalidated(t *testing.T) {
	for name, change := range map[string]func(*overlay.Trust, *overlay.Signed){
		"another body":    func(_ *overlay.Trust, s *overlay.Signed) { s.Body = lease(t, nodeB).Body },
		"its key is gone": func(tr *overlay.Trust, _ *overlay.Signed) { tr.Ring = nil },
		"another cluster": func(tr *overlay.Trust, _ *overlay.Signed) { tr.Cluster = "c2" },
		"node removed":    func(tr *overlay.Trust, _ *overlay.Signed) { tr.Removed = map[overlay.NodeID]bool{nodeA: true} },
	} {
		var c verifier
		tr, s := trust(t), lease(t, nodeA)
		if err := c.lease(tr, s).err; err != nil {
			t.Fatal(err)
		}
		if change(&tr, &s); c.lease(tr, s).err == nil {
			t.Errorf("%s: the cached lease was accepted", name)
		}
	}
}

func TestLeasesOfDroppedNetworkLeaveTheCache(t *testing.T) {
	r := newRecords(Config{Self: nodeA}, nil, nil, nil)
	l := r.verifier.lease(trust(t), lease(t, nodeB))
	r.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{l.Network: {nodeA, nodeB}, "other": {nodeA}}, nil)
	r.SetParticipants(map[overlay.NetworkID][]overlay.NodeID{l.Network: {nodeA, nodeB}}, nil)
	if len(r.verifier.verified) != 1 {
		t.Fatalf("the lease of a followed network is not cached: %v", l.err)
	}
	if r.SetParticipants(nil, nil); len(r.verifier.verified) != 0 {
		t.Error("the lease is still cached after its network was dropped")
	}
}
