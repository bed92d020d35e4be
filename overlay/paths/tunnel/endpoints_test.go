//go:build linux

package tunnel

import (
	"cmp"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
	"github.com/heddle-net/heddle/overlay/plan"
)

const otherNode = overlay.NodeID("bb")

var (
	configured   = netip.MustParseAddrPort("192.0.2.2:5379")
	otherPort    = netip.MustParseAddrPort("192.0.2.2:40000")
	otherAddr    = netip.MustParseAddrPort("198.51.100.7:5379")
	closedSocket = netip.MustParseAddrPort("127.0.0.1:40000")
)

func TestKeepsEndpoint(t *testing.T) {
	var unknown netip.AddrPort
	live, expired, handshaking := datapath.WGSession{Live: true}, datapath.WGSession{}, datapath.WGSession{Handshaking: true}
	for name, c := range map[string]struct {
		session           datapath.WGSession
		current, previous netip.AddrPort
		keeps             bool
	}{
		"as configured":                  {expired, configured, unknown, true},
		"no endpoint":                    {expired, unknown, configured, false},
		"roamed":                         {live, otherAddr, configured, true},
		"roamed, and expired":            {expired, otherAddr, configured, false},
		"roamed port":                    {live, otherPort, configured, true},
		"roamed port, and expired":       {expired, otherPort, configured, false},
		"roamed port before a restart":   {live, otherPort, unknown, true},
		"roamed port during a handshake": {handshaking, otherPort, unknown, true},
		"roamed to a closed socket":      {live, closedSocket, configured, false},
		"moved":                          {live, otherAddr, otherAddr, false},
		"moved to another port":          {live, otherPort, otherPort, false},
		"moved during a restart":         {live, otherAddr, unknown, false},
		"moved to where it roamed":       {live, configured, otherAddr, true},
	} {
		c.session.Endpoint = c.current
		if got := keepsEndpoint(c.session, configured, c.previous); got != c.keeps {
			t.Errorf("%s: got %v, want %v", name, got, c.keeps)
		}
	}
}

// fakeDevice is a first device with one peer.
type fakeDevice struct {
	added wake.Signal
	ns    *os.File

	mu       sync.Mutex
	peer     datapath.WGSession
	writeErr error
	reads    int
}

func (d *fakeDevice) HandshakesBegun() <-chan struct{}               { return d.added }
func (*fakeDevice) Sessions(datapath.NS) ([]hostinfo.Session, error) { return nil, nil }
func (*fakeDevice) RestartHandshake(datapath.WGPeerKey) error        { return nil }

func (d *fakeDevice) SetEndpoints(_ datapath.NS, link string, choose func(datapath.WGSession) datapath.WGMove) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if link != plan.DeviceLink(0) {
		return nil
	}

	d.reads++
	if move := choose(d.peer); d.writeErr == nil {
		d.peer.Endpoint = cmp.Or(move.To, d.peer.Endpoint)
	}
	return d.writeErr
}

func TestWriterFollowsDirectPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, log := &fakeDevice{added: wake.New()}, slog.New(slog.DiscardHandler)
		p := New(Config{
			Host: Host{Kernel: d}, Log: log,
			RoundTrip: func() time.Duration { return 0 }, Observe: func(overlay.NodeID, pair.Event) {},
		})
		defer p.Close()
		announce := func(at netip.AddrPort) {
			record := overlay.NodeRecord{DataPath4: at.Addr(), WireGuard: &overlay.WireGuard{Tunnels: [2]overlay.Tunnel{{Port: at.Port()}}}}
			p.SetPeers([]overlay.NodeID{otherNode}, map[overlay.NodeID]overlay.NodeRecord{otherNode: record}, nil)
		}

		for _, step := range []struct {
			name     string
			do       func()
			wait     time.Duration
			want     netip.AddrPort
			maxReads int
		}{
			{"not added yet", func() { announce(configured) }, time.Second, netip.AddrPort{}, 1},
			{"added from an older plan", func() {
				d.peer.Address, d.peer.Endpoint, d.peer.Live = overlay.InnerAddr("", otherNode), otherAddr, true
				d.added.Send()
			}, time.Second, configured, 1},
			{"planned again", func() { announce(configured) }, time.Second, configured, 0},
			{"moved, but the write fails", func() { d.writeErr = errors.New("busy"); announce(otherAddr) }, time.Second, configured, 6},
			{"the write is retried", func() { d.writeErr = nil }, time.Second, otherAddr, 1},
			{"no longer relayed", func() {
				p.peers.Store(&map[overlay.NodeID]*peer{otherNode: {end: func() {}}})
				announce(configured)
			}, time.Second, configured, 6},
			{"a late relayed packet", func() { d.peer.Endpoint = closedSocket }, settleTime, configured, 11},
			{"roamed, and idle", func() { d.peer.Endpoint = otherPort }, time.Minute, otherPort, 2},
			{"changed by hand", func() { d.peer.Endpoint, d.peer.Live = otherAddr, false }, repairInterval, configured, 1},
			{"no peers", func() { p.SetPeers(nil, nil, nil) }, time.Hour, configured, 0},
		} {
			d.mu.Lock()
			d.reads = 0
			step.do()
			d.mu.Unlock()

			time.Sleep(step.wait)
			synctest.Wait()
			if d.peer.Endpoint != step.want || d.reads > step.maxReads {
				t.Errorf("%s: at %v after %d reads, want %v after at most %d", step.name, d.peer.Endpoint, d.reads, step.want, step.maxReads)
			}
		}
	})
}
