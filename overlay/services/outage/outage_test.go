package outage

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// world has the service "db" with a backend on each of the nodes "a" and "b".
type world struct {
	Tracker
	services.Input
	paths   map[overlay.NodeID]overlay.DataPath
	removed overlay.NodeID

	networkCloseAfter time.Duration
	boots             map[overlay.NodeID]string
	tombstones        map[overlay.EndpointID]overlay.Connections
}

func newWorld(closeAfter time.Duration) *world {
	w := &world{
		paths: map[overlay.NodeID]overlay.DataPath{}, tombstones: map[overlay.EndpointID]overlay.Connections{},
		boots: map[overlay.NodeID]string{"a": "first"},
	}
	w.Now = time.Unix(1e9, 0)
	w.addService("db", 5432, closeAfter)
	for i, name := range []string{"a", "b"} {
		w.Records = append(w.Records, &overlay.Record{
			Endpoint: overlay.EndpointID(name), Owner: overlay.NodeID(name), Labels: map[string]string{"app": "db"},
			IPs: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 2)})},
		})
	}
	w.after(0)
	return w
}

func (w *world) addService(name string, port uint16, closeAfter time.Duration) {
	w.Services = append(w.Services, overlay.Service{ID: overlay.ServiceID(name), ServiceSpec: overlay.ServiceSpec{
		Name: name, Selector: map[string]string{"app": "db"}, Policy: overlay.Policy{CloseAfter: closeAfter},
		Ports: []overlay.ServicePort{{Proto: "tcp", Port: port, Target: port}},
	}})
}

// set suspends node "a", and sets the state of its path.
func (w *world) set(state overlay.DataPathState) {
	w.Suspended = map[overlay.NodeID]time.Time{"a": w.Now}
	w.paths["a"] = overlay.DataPath{State: state, Since: w.Now}
	w.after(0)
}

func (w *world) after(d time.Duration) Plan {
	w.Now = w.Now.Add(d)
	var claims []*overlay.Claim
	for _, r := range w.Records {
		claims = append(claims, &overlay.Claim{Record: *r})
	}
	return w.Next(Input{
		Services: new(services.Finder).Next(w.Input), Now: w.Now, Claims: claims, CloseAfter: w.networkCloseAfter,
		Path:        func(id overlay.NodeID) overlay.DataPath { return w.paths[id] },
		Removed:     func(id overlay.NodeID) bool { return id == w.removed },
		Boot:        func(id overlay.NodeID) string { return w.boots[id] },
		Connections: func(r *overlay.Record) overlay.Connections { return w.tombstones[r.Endpoint] },
	})
}

func TestOnlyLastingSilenceResets(t *testing.T) {
	for name, c := range map[string]struct {
		closeAfter time.Duration
		state      overlay.DataPathState
		resets     int
	}{
		"silent":         {time.Minute, overlay.DataPathSilent, 1},
		"not yet":        {time.Minute + 1, overlay.DataPathSilent, 0},
		"off":            {0, overlay.DataPathSilent, 0},
		"lossy":          {time.Minute, overlay.DataPathLossy, 0},
		"stopped daemon": {time.Minute, overlay.DataPathWorking, 0},
		"not probed":     {time.Minute, "", 0},
	} {
		w := newWorld(c.closeAfter)
		w.set(c.state)
		p := w.after(time.Minute)
		if len(p.Reset) != c.resets || p.Due.IsZero() == (name == "not yet") || (len(p.Watched) == 0) != (name == "off") {
			t.Errorf("%s: got %+v", name, p)
		}
		if len(p.Release) != 1 || p.Release[0].Silent != (c.state == overlay.DataPathSilent) {
			t.Errorf("%s: releases %+v", name, p.Release)
		}
	}
}

// With only a data port blocked, gossip never suspends the node.
func TestImpairedPathAloneReleases(t *testing.T) {
	for _, state := range []overlay.DataPathState{overlay.DataPathSilent, overlay.DataPathLossy} {
		w := newWorld(0)
		w.paths["a"] = overlay.DataPath{State: state, Since: w.Now}
		w.Impaired = w.paths
		if p := w.after(0); len(p.Release) != 1 || p.Release[0].Node != "a" {
			t.Errorf("%s: releases %+v", state, p.Release)
		}
	}
}

func TestLastBackendIsReset(t *testing.T) {
	w := newWorld(time.Minute)
	w.Records = w.Records[:1]
	w.set(overlay.DataPathSilent)
	if p := w.after(time.Minute); len(p.Reset) != 1 || len(p.Release) != 0 {
		t.Errorf("got %+v", p)
	}
}

func TestOtherServicesKeepTheirPorts(t *testing.T) {
	w := newWorld(time.Minute)
	w.addService("reads", 5432, 0)
	w.addService("ssh", 22, time.Hour)
	w.set(overlay.DataPathSilent)
	if got := w.after(time.Minute).Reset[0].Spared; !slices.Equal(got, []uint16{22}) {
		t.Errorf("spared %v after a minute", got)
	}
	if got := w.after(time.Hour).Reset[0].Spared; len(got) > 0 {
		t.Errorf("spared %v after an hour", got)
	}
}

func TestNetworkTimeCoversAllWorkloads(t *testing.T) {
	for name, c := range map[string]struct {
		service, network time.Duration
		want             []overlay.EndpointID
	}{
		"off":                     {},
		"only the service":        {time.Minute, 0, []overlay.EndpointID{"a"}},
		"only the network":        {0, time.Minute, []overlay.EndpointID{"a", "plain"}},
		"the service waits":       {time.Hour, time.Minute, []overlay.EndpointID{"plain"}},
		"the service is quicker":  {time.Minute, time.Hour, []overlay.EndpointID{"a"}},
		"the network is not over": {0, time.Minute + 1, nil},
	} {
		w := newWorld(c.service)
		w.networkCloseAfter = c.network
		w.Records = append(w.Records, &overlay.Record{Endpoint: "plain", Owner: "a", IPs: []netip.Addr{netip.MustParseAddr("10.0.0.9")}})
		w.set(overlay.DataPathSilent)

		var got []overlay.EndpointID
		p := w.after(time.Minute)
		for _, b := range p.Reset {
			got = append(got, b.Endpoint)
		}
		if isPending := max(c.service, c.network) > time.Minute; !slices.Equal(got, c.want) || p.Due.IsZero() == isPending {
			t.Errorf("%s: resets %v, and is due at %v", name, got, p.Due)
		}
	}
}
