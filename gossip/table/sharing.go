package table

import (
	"bytes"

	"github.com/heddle-net/heddle/overlay"
)

// shareMemory makes c use the memory of another claim for the values that they have in common. Each
// claim is decoded on its own, but an owner's claims repeat its IDs and its lease.
func shareMemory(c, other *overlay.Claim) {
	r, o := &c.Record, &other.Record
	share(&r.Cluster, o.Cluster)
	share(&r.Network, o.Network)
	share(&r.Owner, o.Owner)
	share(&r.Lease, o.Lease)
	share(&c.Signed.Key, other.Signed.Key)

	a, b := c.Lease, other.Lease
	if a.Key == b.Key && bytes.Equal(a.Sig, b.Sig) && bytes.Equal(a.Body, b.Body) {
		c.Lease = b
	}
}

func share[S ~string](s *S, other S) {
	if *s == other {
		*s = other
	}
}
