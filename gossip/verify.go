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
func (v *verifier) lease(trust overlay.Trust, signed overlay.Signed) verifiedLease {
	v.mu.Lock()
	lease, cached := v.verified[string(signed.Sig)]
	v.mu.Unlock()
	isSame := cached && lease.signed.Key == signed.Key && bytes.Equal(lease.signed.Body, signed.Body)
	stillTrusted := isSame && trust.Signs(signed) && trust.Place == lease.Place && !trust.Removed[lease.Node]
	if stillTrusted {
		return lease
	}

	lease.signed = signed
	lease.Lease, lease.err = trust.CheckLease(signed)
	if lease.err != nil {
		return lease
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.verified == nil || len(v.verified) >= leaseCacheSize {
		v.verified = map[string]verifiedLease{}
	}
	v.verified[string(signed.Sig)] = lease
	return lease
}

// dropNetwork removes a network's leases from the cache.
func (v *verifier) dropNetwork(id overlay.NetworkID) {
	v.mu.Lock()
	defer v.mu.Unlock()
	maps.DeleteFunc(v.verified, func(_ string, l verifiedLease) bool { return l.Network == id })
}

// records verifies the records of a batch against their leases, on all CPUs. The claims and errors
// are in the order of the records.
func (v *verifier) records(trust overlay.Trust, b batch) ([]overlay.Claim, []error) {
	leases := map[int]verifiedLease{}
	for i, s := range b.Leases {
		leases[i] = v.lease(trust, s)
	}

	check := trust.CheckRecordUnder
	if b.wasVerified {
		check = trust.CheckOwnRecord // everything but the signature
	}

	claims, errs := make([]overlay.Claim, len(b.Records)), make([]error, len(b.Records))
	inChunks(len(b.Records), func(from, to int) {
		for i := from; i < to; i++ {
			switch lease, ok := leases[b.Records[i].Lease]; {
			case !ok:
				errs[i] = overlay.Errorf(overlay.Invalid, "record: missing lease")
			case lease.err != nil:
				errs[i] = lease.err
			default:
				claims[i], errs[i] = check(b.Records[i].Signed, lease.signed, lease.Lease)
			}
		}
	})
	return claims, errs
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
		g.Go(func() error {
			work(from, min(n, from+chunkSize))
			return nil
		})
	}
	_ = g.Wait()
}
