package agent

import (
	"maps"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// backends returns the active and draining backends in a namespace's load balancer.
func (w *world) backends(netns string) (used, kept []netip.AddrPort) {
	w.set(func() {
		for _, b := range w.config.Balancers {
			if b.NS.Path == netns && len(b.VIPs()) > 0 {
				used, kept = b.VIPs()[0].Ports[0].Backends, b.VIPs()[0].Ports[0].Draining
			}
		}
	})
	return used, kept
}

// A VIP forwards to active backends. A draining backend keeps its connections but gets no new ones,
// and is removed in the end.
func TestVIPKeepsDrainingBackend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &departing{world: newWorld(), t: t, busy: true}
		d.size = 8
		d.connected = func(string) (bool, error) { return d.busy, nil }
		d.serve(overlay.Health{})
		d.set(func() {
			for id, s := range d.facts.Services.All() {
				s.VIPs = []netip.Addr{netip.MustParseAddr("10.20.0.200")}
				d.facts.Services = d.facts.Services.With(nil, maps.All(map[overlay.ServiceID]overlay.Service{id: s}))
			}
		})
		d.a, d.stop = start(t, d.world)
		defer func() { d.stop() }()
		e := attachTo(t, d.a, "web", "w1", "/w1")
		client := attach(t, d.a, "client")
		at := netip.AddrPortFrom(e.IPv4.Addr(), 8080)
		synctest.Wait()
		ns := ""
		d.set(func() {
			for _, b := range d.config.Balancers {
				if b.NS.Path != "/w1" {
					ns = b.NS.Path
				}
			}
		})
		if used, kept := d.backends(ns); len(used) != 2 || used[0] != at || len(kept) > 0 {
			t.Fatalf("%s has active backends %v, draining %v", client.Name, used, kept)
		}
		d.done = d.detach("")
		time.Sleep(time.Millisecond)
		if used, kept := d.backends(ns); len(used) > 0 || len(kept) != 2 || kept[0] != at {
			t.Errorf("while draining: active %v, draining %v", used, kept)
		}
		time.Sleep(time.Second)
		d.set(func() { d.busy = false })
		if err := <-d.done; err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if used, kept := d.backends(ns); len(used)+len(kept) > 0 {
			t.Errorf("after the detach: active %v, draining %v", used, kept)
		}
	})
}
