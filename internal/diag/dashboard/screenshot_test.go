package dashboard

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// screenshotForGuide writes TestDashboardInBrowser-guide.png, which is docs/images/dashboard.png.
func screenshotForGuide(t *testing.T) {
	browser := open(t, exampleCluster{fakeCluster{began: time.Now()}})
	if err := chromedp.Do(browser, chromedp.EmulateViewport(960, 475)); err != nil {
		t.Fatal(err)
	}
	waitForJS(t, browser, "document.querySelectorAll('#lines path').length === 4")
	screenshot(t, browser, "guide")
}

// exampleCluster is a small web shop with one unhealthy backend.
type exampleCluster struct{ fakeCluster }

func (c exampleCluster) Snapshot(context.Context) (s Snapshot, _ error) {
	s.Node, s.Role = "node-1", overlay.Manager
	s.Networks = []overlay.NetworkRow{
		{ID: "frontend", Name: "frontend", Driver: "overlay"},
		{ID: "backend", Name: "backend", Driver: "overlay", Encrypted: true},
		{ID: "monitoring", Name: "monitoring", Driver: "overlay"},
	}
	s.Nodes = []overlay.NodeRow{
		{ID: "node-1", Name: "node-1", Status: "ready", Role: overlay.Manager, ManagerStatus: "Leader"},
		{ID: "node-2", Name: "node-2", Status: "ready", Role: overlay.Worker},
		{ID: "node-3", Name: "node-3", Status: "ready", Role: overlay.Worker},
	}
	addrs := map[string]netip.Addr{}
	for i, line := range []string{
		"node-1 proxy frontend", "node-1 web-1 frontend", "node-1 web-1 backend",
		"node-1 grafana monitoring", "node-1 prometheus monitoring",
		"node-2 web-2 frontend", "node-2 web-2 backend", "node-2 cache backend",
		"node-2 queue backend", "node-2 worker backend",
		"node-3 db backend", "node-3 web-3 frontend", "node-3 web-3 backend",
		"node-3 exporter monitoring",
	} {
		f := strings.Fields(line)
		id := f[1] + "." + f[2]
		addrs[id] = netip.AddrFrom4([4]byte{10, 0, 0, byte(i + 2)})
		e := overlay.Endpoint{
			ID: overlay.EndpointID(id), Name: f[1], Node: overlay.NodeID(f[0]), NodeName: f[0],
			NetworkID: overlay.NetworkID(f[2]), NetworkName: f[2],
			State: overlay.EndpointReady, IPv4: netip.PrefixFrom(addrs[id], 24),
		}
		if id == "web-3.frontend" {
			e.Health = "unhealthy: connection refused"
		}
		s.Endpoints = append(s.Endpoints, e)
	}
	addrs["web"] = netip.MustParseAddr("10.0.0.100")
	s.Services = []overlay.ServiceRow{
		{ID: "db", Name: "db", NetworkID: "backend", Backends: []overlay.BackendRow{{Used: true}}},
		{
			ID: "web", Name: "web", NetworkID: "frontend", VIPs: []netip.Addr{addrs["web"]},
			Backends: []overlay.BackendRow{{Used: true}, {Used: true}, {Out: "unhealthy"}},
		},
	}
	reading := traffic.Reading{Node: "node-1", At: time.Now()}
	connect := func(from overlay.EndpointID, to string, bytesPerSecond float64) {
		reading.Conversations = append(reading.Conversations, traffic.Conversation{
			Endpoint: from, Peer: addrs[to], Connections: 1,
			Sent: uint64(time.Since(c.began).Seconds() * bytesPerSecond),
		})
	}
	connect("proxy.frontend", "web", 2e5)
	connect("web-2.backend", "db.backend", 5e4)
	connect("web-1.backend", "cache.backend", 1e4)
	connect("prometheus.monitoring", "grafana.monitoring", 2e3)
	s.Traffic = []traffic.Reading{reading}
	s.Events = []event.Event{
		{Time: c.began, Node: "node-3", Kind: "endpoint", Action: "unhealthy", Name: "web-3"},
	}
	return s, nil
}
