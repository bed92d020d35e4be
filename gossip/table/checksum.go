package table

import "github.com/heddle-net/heddle/overlay"

// Mix returns a hash of a seed and a number. Hashes are added to summarize unordered sets. It is not
// a cryptographic hash, so each comparison must start from a new random seed. Nodes of different
// versions compare the results, so it must not change.
func Mix(seed, v uint64) uint64 {
	x := (seed ^ v) + 0x9e3779b97f4a7c15 // SplitMix64
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// MixText is Mix for a string.
func MixText[S ~string](seed uint64, s S) uint64 {
	var word uint64
	for i := range len(s) {
		word = word<<8 | uint64(s[i])
		if i%8 == 7 {
			seed = Mix(seed, word)
		}
	}
	return Mix(Mix(seed, word), uint64(len(s)))
}

// OwnerChecksum summarizes which of an owner's records the table holds. It does not depend on
// whether they came from the owner or from relays.
func (t *Table) OwnerChecksum(networkID overlay.NetworkID, ownerID overlay.NodeID, seed uint64) (sum uint64) {
	o := t.owners(networkID)[ownerID]
	if o == nil {
		return 0
	}

	seed = Mix(MixText(seed, ownerID), o.mark.Incarnation)
	for _, c := range o.claims {
		sum += Mix(seed, c.Record.Number)
	}
	return sum
}

// Checksum summarizes a network for a comparison between the nodes a and b. It differs on the two
// nodes if an exchange between them would transfer a record or advance a mark.
func (t *Table) Checksum(networkID overlay.NetworkID, a, b overlay.NodeID, seed uint64) (sum uint64) {
	for id, o := range t.owners(networkID) {
		if o.newest == 0 {
			continue
		}

		complete := min(o.upTo().Number, o.newest) // a relay cannot vouch for more
		if id == a || id == b {
			complete = o.mark.Number
		}

		hash := MixText(seed, id)
		hash = Mix(hash, o.mark.Incarnation)
		hash = Mix(hash, o.newest)
		sum += Mix(hash, complete)
	}
	return sum
}
