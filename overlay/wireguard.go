package overlay

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"net/netip"
)

// WireGuard describes a node's WireGuard devices. A node has two, so that it can rotate the key of
// one while the other carries traffic.
type WireGuard struct {
	Kind    string    `json:"kind"` // the implementation: "kernel" or "wireguard-go"
	Tunnels [2]Tunnel `json:"tunnels"`
}

// Tunnel describes one of a node's WireGuard devices to its peers.
type Tunnel struct {
	Key  WireGuardKey `json:"key"`
	Port uint16       `json:"port"` // UDP port on the node's data-path address
	// Leaving is set if the key is about to be rotated. Traffic then uses the other device.
	Leaving bool `json:"leaving,omitempty"`
}

// WireGuardKey is a Curve25519 public key. It marshals as base64, as in WireGuard's tools.
type WireGuardKey [32]byte

func (k WireGuardKey) String() string               { return base64.StdEncoding.EncodeToString(k[:]) }
func (k WireGuardKey) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

func (k *WireGuardKey) UnmarshalText(b []byte) error {
	raw, err := base64.StdEncoding.DecodeString(string(b))
	if err != nil || len(raw) != len(k) {
		return Errorf(Invalid, "invalid WireGuard key %.64q", b)
	}
	copy(k[:], raw)
	return nil
}

// InnerAddr returns a node's address inside WireGuard, which is its VTEP for encrypted networks.
// The prefix is a ULA /48 (RFC 4193) derived from the cluster ID, and the rest comes from the node
// ID.
func InnerAddr(cluster string, node NodeID) netip.Addr {
	globalID := sha256.Sum256([]byte("heddle wireguard\n" + cluster))
	host, _ := hex.DecodeString(string(node)) // a node ID is hexadecimal

	addr := [16]byte{0xfd}
	copy(addr[1:6], globalID[:])
	copy(addr[6:], host)
	return netip.AddrFrom16(addr)
}
