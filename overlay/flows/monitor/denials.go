//go:build linux

package monitor

import (
	"time"

	"github.com/heddle-net/heddle/overlay/flows"
)

// DeniedClients counts, by the name of each local workload, the TCP destinations that a policy has denied it
// after a time. It costs nothing without such denials.
func (m *Monitor) DeniedClients(after time.Time) map[string]int {
	v, denied := m.view.Load(), map[string]int{}
	for id, n := range m.selectNetworks("") {
		n.mu.Lock()
		for e := n.log.recent[classNotAllowed].Front(); e != nil && e.Value.(*flows.Flow).Last.After(after); e = e.Next() {
			f := e.Value.(*flows.Flow)
			if f.Verdict == flows.Denied && f.Proto == "tcp" && v.Client(id, f.From.Addr) != nil {
				denied[f.From.Name]++
			}
		}
		n.mu.Unlock()
	}
	return denied
}
