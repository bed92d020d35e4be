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

// PeerPath describes the path of gossip and encrypted traffic to a peer.
type PeerPath struct {
	Kind   PathKind
	Addr   netip.AddrPort `json:",omitzero"`  // where the packets are sent, if the path is direct
	Reason string         `json:",omitempty"` // why this path is used
	RTT    time.Duration  // smoothed round-trip time; 0 if no probe has been answered
	Loss   float64        // the fraction of recent probes that got no reply, from 0 to 1
	// Relay is the name of the node that carries a relayed path. It can be either end of the path.
	Relay string `json:",omitempty"`
	// EncryptedOnly is set if the path does not carry unencrypted networks.
	EncryptedOnly bool `json:",omitempty"`
}
