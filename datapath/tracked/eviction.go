package tracked

import (
	"cmp"
	"slices"
	"time"

	"github.com/heddle-net/heddle/datapath/linux/conntrack"
)

// The kernel looks for a free port in five runs of at most 128 consecutive ones. A burst that has filled a
// long range therefore makes it drop SYNs while most of the pool is free.
const (
	blockSize    = 64
	crowdedBlock = 60 // ports in use
	thinnedBlock = 48
	// harmfulRange is the number of ports in crowded blocks at which one search in 30,000 fails.
	harmfulRange = ordinaryPorts / 8
	// minIdle is the kernel's own timeout. A crowded range only delays connections, which justifies no less.
	minIdle = time.Minute
)

// holder is an entry that holds a port of a pool.
type holder struct {
	conntrack.Flow
	evictable bool // it is half-closed, and heddle's
}

func (h holder) block() uint16       { return h.ReplyDest.Port() / blockSize }
func (h holder) idle() time.Duration { return conntrack.HalfClosedSeconds*time.Second - h.ExpiresIn }

// evictions chooses the entries of a pool to delete: its excess, and enough to open gaps in a crowded
// range. Those that have been idle for longest go first. pending reports that more will soon be old enough.
func evictions(all []holder, excess int) (evicted []conntrack.Flow, pending bool) {
	inUse, halfClosed := map[uint16]int{}, map[uint16]int{}
	var candidates []holder
	for _, h := range all {
		inUse[h.block()]++
		if h.evictable {
			halfClosed[h.block()]++
			candidates = append(candidates, h)
		}
	}

	crowded := map[uint16]bool{}
	for block, n := range inUse {
		if n >= crowdedBlock && n-halfClosed[block] <= thinnedBlock {
			crowded[block] = true
		}
	}
	isHarmful := len(crowded)*blockSize >= harmfulRange

	slices.SortFunc(candidates, func(a, b holder) int { return cmp.Compare(b.idle(), a.idle()) })
	for i, h := range candidates {
		isInTheWay := isHarmful && crowded[h.block()] && inUse[h.block()] > thinnedBlock
		if i < excess || isInTheWay && h.idle() >= minIdle {
			evicted = append(evicted, h.Flow)
			inUse[h.block()]--
		} else if isInTheWay {
			pending = true
		}
	}
	return evicted, pending
}
