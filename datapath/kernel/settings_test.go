package kernel

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Every sysctl that the node relies on, on the host and in its networks, is restored after a change:
// on the kernel's notification if there is one, and otherwise by the next poll.
func TestSettingsAreRepairedAtOnce(t *testing.T) {
	n := newNode(t)
	n.settings.interval = time.Hour // the test polls
	host := hostPath(n.host)
	ip(t, host, "addr", "add", "2001:db8::1/64", "dev", "eth0", "nodad")
	n.o.Endpoints = []datapathtest.Endpoint{{N: 1, NS: n.Workload(t, "w1")}, {N: 2, NetnsName: "made"}}
	c := n.o.WithEgress()
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), "n1", "endpoint1", "endpoint2"))

	n.settings.mu.Lock()
	resolver := maps.Clone(n.settings.watched)
	n.settings.mu.Unlock()
	for _, ns := range []datapath.NS{{}, n.o.NS(), datapath.Namespace{Name: "made"}.NS()} {
		if len(resolver[ns].settings) == 0 {
			t.Errorf("no setting of %s is watched", ns)
		}
	}
	change := func(ns datapath.NS, change, watched sysctl.Setting) {
		path := host
		if ns.Path != "" {
			path = n.resolver.Path(ns)
		}
		var missing bool // in this kernel
		mustInNetns(t, path, func() error {
			file, value := change.Cut()
			err := os.WriteFile(file, []byte(value), 0)
			missing = os.IsNotExist(err)
			return rtnl.IgnoreNotFound(err)
		})
		if missing {
			return
		}
		notifies := strings.Contains(string(change), "forward") || strings.Contains(string(change), "rp_filter")
		waitFor(t, fmt.Sprintf("%s of %s after %s", watched, ns, change), func() (back bool) {
			if !notifies {
				n.settings.report(n.settings.nextBatch())
			}
			mustInNetns(t, path, func() error { back = watched.IsSetOrAbsent(); return nil })
			return back
		})
	}
	for ns, p := range resolver {
		for _, s := range p.settings {
			if s == noForwardAll4 || s == sentinel6 {
				continue // the administrator may change these
			}
			_, value := s.Cut()
			other := strings.TrimSuffix(string(s), value) + map[string]string{"0": "1", "1": "0", "2": "1"}[value]
			change(ns, sysctl.Setting(other), s)
		}
	}
	for _, link := range []string{"eth0", "hd-n1"} { // ip_forward changes their settings too
		mustInNetns(t, host, func() error { return sysctl.Write([]sysctl.Setting{"net/ipv4/ip_forward=1"}) }) // as Docker does
		change(datapath.NS{}, sysctl.Setting("net/ipv4/ip_forward=0"), sysctl.Setting("net/ipv4/conf/"+link+"/forwarding=1"))
	}
	ip(t, host, "link", "add", "late", "type", "bridge") // a link that comes later
	ip(t, host, "addr", "add", "10.1.0.1/24", "dev", "late")
	change(datapath.NS{}, sysctl.Setting("net/ipv4/conf/late/forwarding=0"), forwarding("late"))
	ip(t, host, "link", "del", "late") // this must leave no pending operation
	n.waitForSync(t, "no pending operations for the deleted link", &c)
}

// A poll checks a bounded number of namespaces, and each has its turn.
func TestSettingsArePolledInBatches(t *testing.T) {
	w := newSettingsWatch(newNotifications())
	const batches = 5
	for i := range batches * settingsPollBatch {
		w.watched[datapath.NS{Path: fmt.Sprint("/", i)}] = watchedSettings{settings: namespaceSysctls}
	}
	polled := map[datapath.NS]int{}
	for range 2 * batches {
		batch := w.nextBatch()
		if len(batch) != settingsPollBatch {
			t.Fatalf("a poll checks %d namespaces, want %d", len(batch), settingsPollBatch)
		}
		for _, ns := range batch {
			polled[ns]++
		}
	}
	for ns := range w.watched {
		if polled[ns] != 2 {
			t.Errorf("%s was checked %d times in two rounds", ns, polled[ns])
		}
	}
}
