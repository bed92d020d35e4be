package terms

import (
	"net/netip"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestPathText(t *testing.T) {
	at := netip.MustParseAddrPort("10.0.0.2:5378")
	for _, tt := range []struct {
		path           overlay.PeerPath
		endpoint, text string
	}{
		{
			overlay.PeerPath{Kind: overlay.PathDirect, Addr: at, Reason: "same private network", RTT: 1234567 * time.Nanosecond},
			"10.0.0.2:5378", "direct to 10.0.0.2:5378 (same private network), round trip 1.23ms, 0% loss",
		},
		{
			overlay.PeerPath{Kind: overlay.PathRelayed, Relay: "n3", Reason: "the direct path failed", Loss: 0.5, EncryptedOnly: true},
			"n3", "relayed through n3 (the direct path failed), 50% loss, encrypted networks only",
		},
		{overlay.PeerPath{Kind: overlay.PathRelayed, Loss: 1}, "-", "relayed, 100% loss"},
	} {
		if got := PathOf(tt.path); got.Endpoint != tt.endpoint || got.String() != tt.text {
			t.Errorf("got %q and %q, want %q and %q", got.Endpoint, got, tt.endpoint, tt.text)
		}
	}
}
