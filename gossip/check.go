package gossip

import (
	"bytes"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

const (
	chunkSize      = 128 // records that one goroutine verifies at a time
	leaseCacheSize = 1024
)

// checker verifies records and their leases. It caches verified leases, because every push carries
// the same one. The zero value is ready to use.
type checker struct {
	mu     sync.Mutex
	passed map[string]checkedLease // by signature
}

type checkedLease struct {
	overlay.Lease
	signed overlay.Signed
	err    error
}

// lease is Trust.CheckLease with a cache.
func (c *checker) lease(trust overlay.Trust, s overlay.Signed) checkedLease {
	c.mu.Lock()
	l, known := c.passed[string(s.Sig)]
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
	if c.passed == nil || len(c.passed) >= leaseCacheSize {
		c.passed = map[string]checkedLease{}
	}
	c.passed[string(s.Sig)] = l
	return l
}

// records verifies the records of a batch against their leases, on all CPUs. The claims and errors
// are in the order of the records.
func (c *checker) records(trust overlay.Trust, b batch) ([]overlay.Claim, []error) {
	leases := map[int]checkedLease{}
	for i, s := range b.Leases {
		leases[i] = c.lease(trust, s)
	}
	claims, errs := make([]overlay.Claim, len(b.Records)), make([]error, len(b.Records))
	inChunks(len(b.Records), func(i, end int) {
		for i < end {
			l, there := leases[b.Records[i].Lease]
			if !there {
				l.err = overlay.Errorf(overlay.Invalid, "record: missing lease")
			}
			if l.err != nil {
				errs[i] = l.err
				i++
				continue
			}
			run := underOneLease(b.Records[i:end])
			passed, refused := trust.CheckRecordsUnder(run, l.signed, l.Lease)
			copy(claims[i:], passed)
			i += copy(errs[i:], refused)
		}
	})
	return claims, errs
}

// underOneLease returns the leading records that share the first record's lease.
func underOneLease(all []record) (run []overlay.Signed) {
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
