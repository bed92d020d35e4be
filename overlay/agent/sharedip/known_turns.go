package sharedip

import (
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/claims"
)

// KnownTurns records when this node learned of the turns of other nodes in a network. That orders them
// before later announcements without relying on those nodes' clocks. The zero value is ready to use.
type KnownTurns struct {
	holders claims.Filter
	since   map[addressTurn]time.Time
}

type addressTurn struct {
	ip   netip.Addr
	turn uint64
}

// Update notes the new turns among the network's remote claims, and forgets those that are gone.
func (k *KnownTurns) Update(remote []*overlay.Claim, now time.Time) {
	since := map[addressTurn]time.Time{}
	for _, holder := range k.holders.Where(remote, func(c *overlay.Claim) bool { return len(c.Record.Taken) > 0 }) {
		for _, taken := range holder.Record.Taken {
			key := addressTurn{taken.IP, taken.Turn}
			since[key] = now
			if earlier, isKnown := k.since[key]; isKnown {
				since[key] = earlier
			}
		}
	}
	k.since = since
}

// isAfter reports whether another node's turn began after t. Only if this node did not know the turn
// at that time do the clocks decide.
func (k *KnownTurns) isAfter(taken overlay.Taken, t time.Time) bool {
	since, isKnown := k.since[addressTurn{taken.IP, taken.Turn}]
	wasKnown := isKnown && !since.After(t)
	return !wasKnown && taken.Turn > uint64(t.UnixMilli())
}
