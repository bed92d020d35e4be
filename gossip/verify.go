package gossip

import (
	"bytes"
	"maps"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

const (
	chunkSize      = 128 // records that one goroutine verifies at a time
	leaseCacheSize = 1024
)

// verifier verifies records and their leases. It caches verified leases, because every push carries
// the same one. The zero value is ready to use.
type verifier struct {
	mu       sync.Mutex
	verified map[string]verifiedLease // by signature
}

type verifiedLease struct {
	overlay.Lease
	signed overlay.Signed
	err    error
}

// lease is Trust.CheckLease with a cache.
func (c *verifier) lease(trust overlay.Trust, s overlay.Signed) verifiedLease {
	c.mu.Lock()
	l, known := c.verified[string(s.Sig)]
	c.mu.Unlock()
	if known && l.signed.Key == s.Key && bytes.Equal(l.signed.Body, s.Body) &&
		trust.Signs(s) && trust.Place == l.Place && !trust.Removed[l.Node] {
		return l
	}
	l.signed = s
	if l.Lease, l.err = trust.CheckLease(s); l.err != nil {
		return l
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.verified == nil || len(c.verified) >= leaseCacheSize {
		c.verified = map[string]verifiedLease{}
	}
	c.verified[string(s.Sig)] = l
	return l
}

// dropNetwork removes a network's leases from the cache.
func (c *verifier) dropNetwork(id overlay.NetworkID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.verified, func(_ string, l verifiedLease) bool { return l.Network == id })
}

// records verifies the records of a batch against their leases, on all CPUs. The claims and errors
// are in the order of the records.
func (c *verifier) records(trust overlay.Trust, b batch) ([]overlay.Claim, []error) {
	leases := map[int]verifiedLease{}
	for i, s := range b.Leases {
		leases[i] = c.lease(trust, s)
	}
	claims, errs := make([]overlay.Claim, len(b.Records)), make([]error, len(b.Records))
	inChunks(len(b.Records), func(i, end int) {
		for i < end {
			l, ok := leases[b.Records[i].Lease]
			if !ok {
				l.err = overlay.Errorf(overlay.Invalid, "record: missing lease")
			}
			if l.err != nil {
				errs[i] = l.err
				i++
				continue
			}
			run := leadingWithSameLease(b.Records[i:end])
			verified, failures := trust.CheckRecordsUnder(run, l.signed, l.Lease)
			copy(claims[i:], verified)
			i += copy(errs[i:], failures)
		}
	})
	return claims, errs
}

// leadingWithSameLease returns the leading records that share the first record's lease.
func leadingWithSameLease(all []record) (run []overlay.Signed) {
	for _, r := range all {
		if r.Lease != all[0].Lease {
			break
		}
		run = append(run, r.Signed)
	}
	return run
}

// inChunks splits the work on n records across the CPUs.
func inChunks(n int, work func(from, to int)) {
	if n <= chunkSize {
		work(0, n)
		return
	}
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for from := 0; from < n; from += chunkSize {
		g.Go(func() error { work(from, min(n, from+chunkSize)); return nil })
	}
	_ = g.Wait()
}
