//go:build linux

package daemon

import (
	"testing"
	"testing/synctest"
	"time"
)

// Costly listings are reused for a while, but never one that would let a drain end.
func TestDrainListingsAreReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var listings drainListings[openConnections]
		expect := func(what string, settled bool, open, want int) {
			t.Helper()
			got, _ := listings.get("web", settled, func() (openConnections, error) {
				for began := threadCPUTime(); threadCPUTime()-began < costlyListing; {
				}
				return openConnections{open: open}, nil
			})
			if got.open != want {
				t.Errorf("%s: %d connections, want %d", what, got.open, want)
			}
		}

		expect("the first poll", false, 0, 0)
		expect("before the drain has settled", false, 1, 0)
		expect("once it has settled", true, 2, 2)
		expect("while connections are open", true, 0, 2)
		time.Sleep(maxReuse + time.Nanosecond)
		expect("later", true, 0, 0)
		expect("after an empty listing", true, 3, 3)
	})
}
