package agent

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// Without a manager, a node can attach as many more workloads as it has in the network, or as many
// as the network's label specifies. It refills its lease when a manager is reachable again.
func TestPartitionedNodeCanAttach(t *testing.T) {
	for _, tt := range []struct {
		had, more int
		label     string
	}{{1, 7, ""}, {3, 5, ""}, {4, 4, ""}, {9, 9, ""}, {50, 50, ""}, {1, 60, "60"}} {
		synctest.Test(t, func(t *testing.T) {
			env := newFakeEnv()
			env.grantSize, env.addrLimit = 8, 240
			if tt.label != "" {
				env.def.Labels = map[string]string{overlay.LabelReserve: tt.label}
			}
			a, stop := start(t, env)
			defer stop()
			add := func(from, n int) {
				t.Helper()
				for i := range n {
					attach(t, a, fmt.Sprint("w", from+i))
					<-env.publishedCh
				}
			}
			add(0, tt.had)
			synctest.Wait()
			env.set(func() { env.managersDown = true })
			add(tt.had, tt.more)
			env.set(func() { env.managersDown = false })
			time.Sleep(2 * maintenanceInterval)
			env.set(func() { env.managersDown = true })
			add(tt.had+tt.more, tt.had+tt.more)
		})
	}
}
