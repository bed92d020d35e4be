package kernel

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"

	"github.com/heddle-net/heddle/internal/testenv"
)

// waitForSignal waits for a signal.
func waitForSignal(t *testing.T, what string, c <-chan struct{}) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(testenv.Timeout):
		t.Fatal(what, "was not seen")
	}
}

// startWatch runs a watch in a host's namespace until the test ends.
func startWatch(t *testing.T, k *Kernel, watch func(context.Context, func()) error) <-chan struct{} {
	seen, done := make(chan struct{}, 64), make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { done <- watch(ctx, func() { seen <- struct{}{} }) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return seen
}

// New chains are reported, except for heddle's own.
func TestWatchChains(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	k := New(Config{Host: hostPath(h)})
	defer k.Close()
	seen := startWatch(t, k, k.Host.WatchChains)
	chain := func(table string) {
		changeRules(t, hostPath(h), func(c *nftables.Conn) {
			tab := c.AddTable(&nftables.Table{Name: table, Family: nftables.TableFamilyINet})
			c.AddObj(&nftables.CounterObj{Table: tab, Name: "c"})
			c.AddChain(&nftables.Chain{Name: "in", Table: tab})
		})
	}
	waitForSignal(t, "the initial call", seen)
	chain("first")
	waitForSignal(t, "a foreign chain", seen)
	chain("heddle")
	time.Sleep(300 * time.Millisecond) // three times the debounce interval
	if len(seen) > 0 {
		t.Error("heddle's own chain was reported as foreign")
	}
	chain("other")
	waitForSignal(t, "a foreign chain", seen)
}

func TestWatchHost(t *testing.T) {
	h := newUnderlayHosts(t, 1)[0]
	k := New(Config{Host: hostPath(h)})
	defer k.Close()
	seen := startWatch(t, k, k.Host.WatchHost)
	waitForSignal(t, "the initial call", seen)
	ip(t, hostPath(h), "link", "add", "more", "type", "veth", "peer", "name", "erom")
	ip(t, hostPath(h), "link", "set", "more", "up")
	ip(t, hostPath(h), "addr", "add", "10.77.0.1/24", "dev", "more")
	ip(t, hostPath(h), "route", "add", "10.77.0.128/25", "dev", "more")
	ip(t, hostPath(h), "route", "add", "172.16.0.0/12", "dev", "more")
	ip(t, hostPath(h), "route", "add", "default", "dev", "more")
	ip(t, hostPath(h), "route", "add", "0.0.0.0/1", "dev", "more")
	ip(t, hostPath(h), "route", "add", "128.0.0.0/1", "dev", "more")
	waitForSignal(t, "an address", seen)
	routes, err := k.Host.Routes()
	must(t, err)
	got := map[netip.Prefix]bool{}
	for _, r := range routes {
		got[r] = true
	}
	for p, want := range map[string]bool{
		"172.16.0.0/12": true, "10.77.0.0/24": true, "10.77.0.128/25": false, "0.0.0.0/0": false,
	} {
		if got[netip.MustParsePrefix(p)] != want {
			t.Errorf("routes %s: contains %s = %v", routes, p, !want)
		}
	}
}
