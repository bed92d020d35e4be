package gossip

import (
	"bytes"
	"encoding/json"

	"github.com/heddle-net/heddle/overlay"
)

// With its lease, the record of one endpoint of both families is too large for a packet, and a
// stream costs a TLS handshake with each node. A short push names the lease by the beginning of its
// signature, and the receiver takes it from its facts. One that lacks it there does not
// acknowledge, and gets the whole push with the next try.
const (
	shortPushLevel = 9  // the feature level of builds that read them
	leaseNameSize  = 12 // bytes
)

// shortPush is the packet of a batch. It is nil where that is too large, or the lease is not in the
// facts.
func shortPush(network overlay.NetworkID, b batch, trust overlay.Trust) []byte {
	sig := trust.Leases[network][b.Owner].Sig
	if len(b.Records) != 1 || !bytes.Equal(b.Leases[0].Sig, sig) {
		return nil
	}
	b.Leases = []overlay.Signed{{Sig: sig[:leaseNameSize]}}
	packet, err := json.Marshal(pushFrame(network, b))
	if err != nil || len(packet) > maxPush {
		return nil
	}
	return packet
}

// fillLeases replaces the names of leases by those of the facts, and says whether all are there.
func fillLeases(parts []part, trust overlay.Trust) bool {
	for _, p := range parts {
		for _, b := range p.Batches {
			if len(b.Leases) != 1 || len(b.Leases[0].Sig) != leaseNameSize {
				continue
			}
			known := trust.Leases[p.Network][b.Owner]
			if !bytes.HasPrefix(known.Sig, b.Leases[0].Sig) {
				return false
			}
			b.Leases[0] = known
		}
	}
	return true
}

func (d *directory) readsShortPushes(id overlay.NodeID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.nodes[id].record.Hello.Level() >= shortPushLevel
}
