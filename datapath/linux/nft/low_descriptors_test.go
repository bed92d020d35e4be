package nft

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// A node may have more than a thousand descriptors open, also while namespaces come and go.
func TestPacketFiltersBesideManyDescriptors(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root: makes a network namespace")
	}
	var lim unix.Rlimit
	mustDo(t, unix.Getrlimit(unix.RLIMIT_NOFILE, &lim))
	if lim.Cur <= selectable {
		t.Fatalf("this test needs more than %d descriptors, and may have %d", selectable, lim.Cur)
	}
	fill := func() {
		t.Helper()
		for {
			f, err := os.Open("/dev/null")
			mustDo(t, err)
			t.Cleanup(func() { f.Close() })
			if f.Fd() > selectable {
				return
			}
		}
	}
	mustDo(t, netns.Temporary(func() error {
		tables := NewTables(netns.Places{})
		defer tables.Close()
		// as the daemon does first of all
		if err := tables.SetFilter(nil, datapath.Filter{Port: 4789}); err != nil {
			return err
		}
		ns, err := netns.Open("/proc/thread-self/ns/net", 0)
		if err != nil {
			return err
		}
		defer ns.Close()
		for _, name := range []string{"one", "two", "three"} {
			fill()
			n := datapath.Namespace{Name: name, Owner: "o", Uplink: "up0"}
			if err := tables.SetPublishedPorts(
				ns, datapath.SetPublishedPorts{Workload: true}); err != nil {
				return err
			}
			if _, err := tables.NamespaceRulesStand(ns, n); err != nil {
				return err
			}
		}
		tables.low.mu.Lock()
		defer tables.low.mu.Unlock()
		if len(tables.low.fds) != lowKept-1 { // one is the lasting connection's
			t.Errorf("%d descriptors are kept", len(tables.low.fds))
		}
		return nil
	}))
}
