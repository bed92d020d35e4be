package nft

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"github.com/heddle-net/heddle/datapath"
)

const (
	// rangesSet lists the backends of port ranges, whose rules cannot be read back. No rule uses it.
	rangesSet = "ranges"

	defaultWeight = 1000 // of a backend, as the planner assigns it
)

// portBackend is one backend of a port in a network's namespace.
type portBackend struct {
	port    string // see portKey
	backend netip.AddrPort
}

// slotKey returns the type of a key that consists of a port and the index of one of its backends.
func (f inetFamily) slotKey() nftables.SetDatatype {
	return nftables.MustConcatSetType(f.addrType(), nftables.TypeInetProto, nftables.TypeInetService, nftables.TypeMark)
}

// listRangeBackends adds the backends of a port range to rangesSet.
func (w *portForwardWriter) listRangeBackends(f inetFamily, p datapath.PortForward, to []netip.AddrPort) {
	typ := namedSet{key: f.slotKey(), data: nftables.MustConcatSetType(f.addrType(), nftables.TypeInetService)}
	for i, b := range to {
		w.t.put(rangesSet+f.suffix, typ, binary.NativeEndian.AppendUint32(portKey(p.At, p), uint32(i)), encodeBackend(b))
	}
}

// activateKept returns the ports with each kept backend active if the table that an earlier daemon left
// sent new flows to it. That table is read once, so a backend can be avoided for a time and then used again.
func (c *Conn) activateKept(published datapath.PublishedPorts) (datapath.PublishedPorts, error) {
	hasKept := func(p datapath.PortForward) bool {
		return slices.ContainsFunc(p.To, func(b datapath.Backend) bool { return b.Kept })
	}
	if !slices.ContainsFunc(published.Services.Ports, hasKept) {
		return published, nil
	}

	if c.inheritedWeights == nil {
		installed, err := c.readTable(servicesTable)
		if err != nil {
			return published, err
		}
		c.inheritedWeights = keptWeights(published.Services.Ports, countSlots(installed))
	}

	ports := slices.Clone(published.Services.Ports)
	for i, p := range ports {
		key := string(portKey(p.At, p))
		ports[i].To = slices.Clone(p.To)
		for j, b := range p.To {
			if weight := c.inheritedWeights[portBackend{key, b.At}]; b.Kept && weight > 0 {
				ports[i].To[j] = datapath.Backend{At: b.At, Weight: weight}
			}
		}
	}
	published.Services.Ports = ports
	return published, nil
}

// countSlots returns how often a table lists each active backend.
func countSlots(t *table) map[portBackend]int {
	slots := map[portBackend]int{}
	for _, f := range families {
		sets, keySize := []string{"addressed" + f.suffix, f.backends, rangesSet + f.suffix}, int(f.addrPortKey().Bytes)
		for e := range t.elementsNotIn(nil) {
			backend, ok := parseBackend(f, []byte(e.data))
			if ok && slices.Contains(sets, e.set) && len(e.key) >= keySize {
				slots[portBackend{e.key[:keySize], backend}]++
			}
		}
	}
	return slots
}

// keptWeights returns weights with which the installed backends keep their shares beside the known ones.
func keptWeights(ports []datapath.PortForward, slots map[portBackend]int) map[portBackend]int {
	weights := map[portBackend]int{}
	for _, p := range ports {
		key := string(portKey(p.At, p))

		// Without a known backend to compare with, the largest share stands for the default.
		unit, unitSlots := defaultWeight, 1
		for _, b := range p.To {
			n := slots[portBackend{key, b.At}]
			if n > 0 && !b.Draining {
				unit, unitSlots = max(1, b.Weight), n
				break
			}
			unitSlots = max(unitSlots, n)
		}

		for _, b := range p.To {
			id := portBackend{key, b.At}
			switch {
			case slots[id] == 0:
			case p.ByClient: // its shares are only approximate, and an estimate would move clients
				weights[id] = defaultWeight
			default:
				weights[id] = max(1, unit*slots[id]/unitSlots)
			}
		}
	}
	return weights
}
