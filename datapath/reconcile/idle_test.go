package reconcile

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
)

// An idle loop reads the kernel less often if there is more to read, and reports no repairs.
func TestIdleReads(t *testing.T) {
	for _, tc := range []struct{ workloads, least, most int }{{1, 120, 151}, {500, 12, 16}} {
		synctest.Test(t, func(t *testing.T) {
			k := newKernel()
			l, _ := start(t, k)
			var all []datapathtest.Endpoint
			for i := 1; i <= tc.workloads; i++ {
				all = append(all, datapathtest.Endpoint{
					N: i, NS: datapath.NS{Path: fmt.Sprintf("/proc/%d/ns/net", i), Inode: uint64(i)},
				})
			}
			wait(t, l, l.Set(sample(all...)), "n1")
			time.Sleep(time.Hour)
			if n := int(k.Reads()); n < tc.least || n > tc.most {
				t.Errorf("%d workloads: %d reads in an hour, want %d to %d", tc.workloads, n, tc.least, tc.most)
			}
			if len(l.Repaired()) != 0 {
				t.Error("a repair was signaled without drift")
			}
			k.Edit(func(s *datapath.State) { clear(s.Addresses) })
			time.Sleep(5*time.Minute + time.Second)
			if len(l.Repaired()) == 0 {
				t.Errorf("%d workloads: unreported drift was not repaired in five minutes", tc.workloads)
			}
		})
	}
}
