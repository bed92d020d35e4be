package overlay

import (
	"net/netip"
	"time"
)

// PathKind is how traffic reaches a peer.
type PathKind string

const (
	PathDirect  PathKind = "direct"
	PathRelayed PathKind = "relayed"
)

// PeerPath describes the path of encrypted traffic to a peer, if either node is behind NAT.
type PeerPath struct {
	Kind   PathKind
	Addr   netip.AddrPort `json:",omitzero"`  // the peer's WireGuard endpoint, if the path is direct
	Reason string         `json:",omitempty"` // why this path is used
	RTT    time.Duration  // smoothed round-trip time; 0 if no probe has been answered
	Loss   float64        // the fraction of recent probes that got no reply, from 0 to 1
}
