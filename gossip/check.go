package gossip

import (
	"bytes"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay"
)

const (
	checkedTogether = 128 // records that one processor checks at a time; more are hardly faster
	keptLeases      = 256
)

// checker checks records and their leases. It remembers leases that have passed, since the same
// comes with each push. The zero value is ready.
type checker struct {
	mu     sync.Mutex
	passed map[string]checkedLease // by signature
}

type checkedLease struct {
	overlay.Lease
	signed overlay.Signed
	err    error
}

// lease is Trust.CheckLease.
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
	if c.passed == nil || len(c.passed) >= keptLeases {
		c.passed = map[string]checkedLease{}
	}
	c.passed[string(s.Sig)] = l
	return l
}

// records checks those of a batch against the leases that they name, on all processors. The Nth
// claim or error is of the Nth record.
func (c *checker) records(trust overlay.Trust, b batch) ([]overlay.Claim, []error) {
	leases := map[int]checkedLease{}
	for i, s := range b.Leases {
		leases[i] = c.lease(trust, s)
	}
	claims, errs := make([]overlay.Claim, len(b.Records)), make([]error, len(b.Records))
	inParts(len(b.Records), func(i, end int) {
		for i < end {
			l, there := leases[b.Records[i].Lease]
			if !there {
				l.err = overlay.Errorf(overlay.Invalid, "record: its lease is missing")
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

// underOneLease are the first records, as far as they have the same.
func underOneLease(all []record) (run []overlay.Signed) {
	for _, r := range all {
		if r.Lease != all[0].Lease {
			break
		}
		run = append(run, r.Signed)
	}
	return run
}

// inParts shares the work on n records among the processors.
func inParts(n int, work func(from, to int)) {
	if n <= checkedTogether {
		work(0, n)
		return
	}
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for from := 0; from < n; from += checkedTogether {
		g.Go(func() error { work(from, min(n, from+checkedTogether)); return nil })
	}
	_ = g.Wait()
}
