//go:build linux

package natpath

import (
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/internal/testenv"
	"github.com/heddle-net/heddle/overlay"
)

// A relayed packet that arrives after the route has become direct makes WireGuard roam to a closed socket.
func TestReleasedPeerDoesNotStayAtLoopback(t *testing.T) {
	const self, other = overlay.NodeID("aa"), overlay.NodeID("bb")
	record := overlay.NodeRecord{DataPath4: netip.MustParseAddr("192.0.2.2"), WireGuard: &overlay.WireGuard{}}
	record.WireGuard.Tunnels[0].Port = 5379
	nodes := map[overlay.NodeID]overlay.NodeRecord{other: record}

	var roamed sync.Once
	var loopback netip.AddrPort
	corrected := make(chan netip.AddrPort, 1)
	p := New(Config{
		Self: self, Ports: [2]uint16{5379, 5381}, Log: slog.New(slog.DiscardHandler),
		SetEndpoints: func(device int, choose func(datapath.WGPeer) netip.AddrPort) error {
			if device == 0 {
				current := datapath.WGPeer{Address: overlay.InnerAddr("", other), Endpoint: loopback}
				roamed.Do(func() { corrected <- choose(current) })
			}
			return nil
		},
	})
	defer p.Close()

	// The peer is added without SetPeers, which would start to probe it.
	remote, err := p.openPeer(other, overlay.InnerAddr("", other))
	if err != nil {
		t.Fatal(err)
	}
	loopback = remote.links[0].addr
	p.peers.Store(&map[overlay.NodeID]*peer{other: remote})
	p.SetPeers(nil, nodes, nil)

	select {
	case got := <-corrected:
		if want := netip.MustParseAddrPort("192.0.2.2:5379"); got != want {
			t.Errorf("the endpoint was set to %v, want %v", got, want)
		}
	case <-time.After(testenv.Timeout):
		t.Error("the endpoint was not checked")
	}
}
