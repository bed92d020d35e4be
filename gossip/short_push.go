package gossip

import (
	"bytes"
	"encoding/json"

	"github.com/heddle-net/heddle/overlay"
)

// A dual-stack endpoint record and its lease are too large for one packet, and a stream costs a TLS
// handshake per peer. A short push therefore refers to the lease by a prefix of its signature, and
// the receiver looks it up in its cluster state. A receiver that does not find it does not
// acknowledge, and gets the full push on the next attempt.
const (
	shortPushLevel = 9  // first feature level that supports short pushes
	leaseRefSize   = 12 // bytes
)

// shortPush returns the short form of a batch. It returns nil if that is too large, or if the lease
// is not in the cluster state.
func shortPush(network overlay.NetworkID, b batch, trust overlay.Trust) []byte {
	sig := trust.Leases[network][b.Owner].Sig
	if len(b.Records) != 1 || !bytes.Equal(b.Leases[0].Sig, sig) {
		return nil
	}

	b.Leases = []overlay.Signed{{Sig: sig[:leaseRefSize]}}
	packet, err := json.Marshal(pushFrame(network, b))
	if err != nil || len(packet) > maxPushPacket {
		return nil
	}
	return packet
}

// fillLeases resolves the lease references of short pushes from the cluster state, and reports
// whether all were found.
func fillLeases(parts []part, trust overlay.Trust) bool {
	for _, p := range parts {
		for _, b := range p.Batches {
			if len(b.Leases) != 1 || len(b.Leases[0].Sig) != leaseRefSize {
				continue
			}

			lease := trust.Leases[p.Network][b.Owner]
			if !bytes.HasPrefix(lease.Sig, b.Leases[0].Sig) {
				return false
			}
			b.Leases[0] = lease
		}
	}
	return true
}

func (d *directory) supportsShortPushes(id overlay.NodeID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.nodes[id].record.Hello.Level() >= shortPushLevel
}
