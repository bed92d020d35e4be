package metrics

import (
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/relay"
)

func TestPathMetrics(t *testing.T) {
	f := &fake{peers: []overlay.PeerStatus{{Name: "cloud", State: "alive"}}}
	if text := read(t, New(f.node).Handler()); strings.Contains(text, "heddle_peer_path") || strings.Contains(text, "heddle_relay") {
		t.Errorf("a cluster without NATed nodes has path or relay metrics:\n%s", text)
	}
	f.peers = append(f.peers, overlay.PeerStatus{Name: "home", State: "alive", Path: overlay.PeerPath{
		Kind: overlay.PathRelayed, Reason: "the direct path failed", RTT: 80 * time.Millisecond, Loss: 0.25,
		Relay: "cloud", EncryptedOnly: true,
	}})
	node := func() Node {
		n := f.node()
		n.Member.Relay = &relay.Counters{Forwarded: 7, QueueFull: 2, NoRoute: 1}
		return n
	}
	expect(t, read(t, New(node).Handler()),
		`heddle_peer_path_info{path="relayed",peer="home",reason="the direct path failed"} 1`,
		`heddle_peer_path_round_trip_seconds{peer="home"} 0.08`,
		`heddle_peer_path_loss_ratio{peer="home"} 0.25`,
		`heddle_peer_path_relay_info{peer="home",relay="cloud"} 1`,
		`heddle_peer_path_encrypted_only{peer="home"} 1`,
		`heddle_relay_forwarded_packets_total 7`,
		`heddle_relay_dropped_packets_total{reason="queue_full"} 2`,
		`heddle_relay_dropped_packets_total{reason="no_route"} 1`,
	)
}

func TestDataPathMetrics(t *testing.T) {
	f := &fake{peers: []overlay.PeerStatus{{Node: "id", Name: "n2", State: "alive"}}}
	text := read(t, New(func() Node {
		n := f.node()
		n.Member.DataPathProbes = 9
		n.Member.DataPaths = overlay.DataPaths{
			"id": {{State: overlay.DataPathWorking}, {Encrypted: true, State: overlay.DataPathSilent}},
		}
		return n
	}).Handler())

	expect(t, text,
		`heddle_data_path_impaired_info{peer="n2",reason="no reply through WireGuard"} 1`,
		`heddle_data_path_probes_total 9`)
	if n := strings.Count(text, "heddle_data_path_impaired_info{"); n != 1 {
		t.Errorf("got %d impaired paths, want 1", n)
	}
}
