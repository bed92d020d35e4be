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
func (env *fakeEnv) backends(netns string) (active, draining []netip.AddrPort) {
	env.set(func() {
		for _, b := range env.config.Balancers {
			if b.NS.Path == netns && len(b.VIPs()) > 0 {
				active, draining = b.VIPs()[0].Ports[0].Backends, b.VIPs()[0].Ports[0].Draining
			}
		}
	})
	return active, draining
}

// A VIP forwards to active backends. A draining backend keeps its connections but gets no new ones,
// and is removed in the end.
func TestVIPKeepsDrainingBackend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &drainTest{fakeEnv: newFakeEnv(), t: t, busy: true}
		d.grantSize = 8
		d.connected = func(string) (bool, error) { return d.busy, nil }
		d.addService(overlay.Health{})
		d.set(func() {
			for id, s := range d.cluster.Services.All() {
				s.VIPs = []netip.Addr{netip.MustParseAddr("10.20.0.200")}
				d.cluster.Services = d.cluster.Services.With(nil, maps.All(map[overlay.ServiceID]overlay.Service{id: s}))
			}
		})
		d.a, d.stop = start(t, d.fakeEnv)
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
		if active, draining := d.backends(ns); len(active) != 2 || active[0] != at || len(draining) > 0 {
			t.Fatalf("%s has active backends %v, draining %v", client.Name, active, draining)
		}
		d.done = d.detach("")
		time.Sleep(time.Millisecond)
		if active, draining := d.backends(ns); len(active) > 0 || len(draining) != 2 || draining[0] != at {
			t.Errorf("while draining: active %v, draining %v", active, draining)
		}
		time.Sleep(time.Second)
		d.set(func() { d.busy = false })
		if err := <-d.done; err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if active, draining := d.backends(ns); len(active)+len(draining) > 0 {
			t.Errorf("after the detach: active %v, draining %v", active, draining)
		}
	})
}
