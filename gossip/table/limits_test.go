package table

import (
	"fmt"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// sized returns a claim whose statement has the given size.
func sized(number uint64, e int, ip string, bytes int) overlay.Claim {
	c := claim(a, 1, number, e, ip, 1)
	c.Signed.Body = make([]byte, bytes)
	return c
}

// An owner's records are limited in number and size, and the error names the limit. An existing
// endpoint can always be deleted.
func TestPerOwnerLimits(t *testing.T) {
	for _, tc := range []struct {
		what     string
		bytes    int
		ip       string
		limit    int
		wantText string
	}{
		{"tombstones", 0, "", MaxRecords, fmt.Sprintf("at most %d", MaxRecords)},
		{"labels", 16 << 10, "10.0.0.1", MaxSize / (17 << 10), fmt.Sprintf("at most %d MiB", MaxSize>>20)},
	} {
		tb := New()
		var refusal error
		for i := range tc.limit + 100 {
			_, err := tb.MergeBatch(net, a, Batch{Owner: a, Claims: []overlay.Claim{sized(uint64(i+1), i, tc.ip, tc.bytes)}})
			if (err != nil) != (i >= tc.limit) {
				t.Fatalf("%s: record %d: %v", tc.what, i+1, err)
			}
			refusal = err
		}
		if overlay.KindOf(refusal) != overlay.Exhausted || !strings.Contains(refusal.Error(), "node "+a.Short()) || !strings.Contains(refusal.Error(), tc.wantText) {
			t.Errorf("%s: %v", tc.what, refusal)
		}
		up := overlay.Version{Incarnation: 1, Number: 1 << 20}
		if changed, err := tb.MergeBatch(net, a, Batch{Owner: a, UpTo: up, Claims: []overlay.Claim{sized(up.Number, 5, "", 0)}}); !changed || err != nil {
			t.Errorf("%s: failed to delete an existing endpoint: %v", tc.what, err)
		}
		if _, err := tb.MergeBatch(net, b, Batch{Owner: b, Claims: []overlay.Claim{claim(b, 1, 1, 1, "10.0.0.9", 1)}}); err != nil {
			t.Errorf("%s: another owner's record was rejected: %v", tc.what, err)
		}
	}
}

// The limits allow a node to replace 10,000 endpoints twice while this node is partitioned.
func TestLimitsAllowChurnDuringPartition(t *testing.T) {
	owner := publisher{own: map[int]overlay.Claim{}}
	own, tb := New(), New()
	const many = 10_000
	for round := range 3 {
		for e := range many {
			if round > 0 {
				own.Merge(owner.publish((round-1)*many+e, "", 0))
			}
			c := owner.publish(round*many+e, fmt.Sprintf("10.0.%d.%d", e>>8, e&255), 0)
			if err := own.CheckOwnLimits(c); err != nil {
				t.Fatal(err)
			}
			own.Merge(c)
		}
		if round == 2 {
			break
		}
		for exchange(tb, own, a, 2000) {
		}
		if round == 1 {
			for _, c := range owner.compact(owner.number) {
				own.Merge(c)
			}
		}
	}
	for _, batch := range own.Missing(net, tb.Digest(net, a)) {
		if _, err := tb.MergeBatch(net, a, batch); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(tb.Live(net)); n != many {
		t.Errorf("%d endpoints are live, want %d", n, many)
	}
}

// Size accounting returns to zero once all claims are dropped.
func TestSizeAccounting(t *testing.T) {
	tb := New()
	for i := range 20 {
		tb.Merge(sized(uint64(i+1), i%5, "10.0.0.1", 100*i))
	}
	tb.Merge(claim(b, 1, 1, 1, "10.0.0.2", 1))
	if want := 5*claimOverhead + 100*(15+16+17+18+19); tb.sizes[a] != want {
		t.Errorf("%d bytes are held, want %d", tb.sizes[a], want)
	}
	tb.DropOwner(a)
	tb.DropNetwork(net)
	if len(tb.sizes) > 0 {
		t.Errorf("left: %v", tb.sizes)
	}
}
