package overlay

import (
	"strconv"
	"strings"
	"time"
)

// KeyTimes holds the creation times of a cluster's keys, in Unix seconds.
type KeyTimes struct {
	CA      int64 `json:"ca"`
	Signing int64 `json:"signing"`
	Gossip  int64 `json:"gossip"`
}

// Display names of a cluster's keys.
const (
	KeyCA      = "CA"          // signs the nodes' certificates
	KeySigning = "signing key" // signs leases, identities and removals
	KeyGossip  = "gossip key"  // encrypts gossip
)

// DefaultKeyRotation is the default rotation interval of the signing and gossip keys. The CA is not
// rotated by default, because that makes earlier backups less useful and join tokens refer to it.
const DefaultKeyRotation = Cycle(90 * 24 * time.Hour)

// Cycle is the interval of automatic key rotation. Zero selects the default.
type Cycle time.Duration

const (
	// Never disables automatic rotation.
	Never Cycle = -1
	// MinCycle is the shortest interval. One rotation has to finish long before the next starts.
	MinCycle = Cycle(time.Hour)
)

// ParseCycle parses an interval such as "90d", "12h" or "never". option names the flag in errors.
func ParseCycle(option, s string) (Cycle, error) {
	if s == "never" || s == "0" {
		return Never, nil
	}

	d, err := time.ParseDuration(s)
	if days, ok := strings.CutSuffix(s, "d"); ok {
		var n uint64
		n, err = strconv.ParseUint(days, 10, 16)
		d = time.Duration(n) * 24 * time.Hour
	}
	if err != nil || d <= 0 {
		return 0, Errorf(Invalid, "invalid %s %q: use a duration such as 90d or 12h, or never", option, s)
	}

	cycle := Cycle(d)
	return cycle, cycle.Validate()
}

// Validate rejects an interval that is too short.
func (c Cycle) Validate() error {
	if c != 0 && c != Never && c < MinCycle {
		return Errorf(Invalid, "key rotation interval %s is too short; use 1h or more, or never",
			time.Duration(c))
	}
	return nil
}

func (c Cycle) String() string {
	const day = 24 * time.Hour
	switch d := time.Duration(c); {
	case c <= 0:
		return "never"
	case d%day == 0:
		return strconv.Itoa(int(d/day)) + "d"
	default:
		return strings.NewReplacer("m0s", "m", "h0m0s", "h").Replace(d.String())
	}
}

// KeyRow describes one of a cluster's keys.
type KeyRow struct {
	Key  string // KeyCA, KeySigning or KeyGossip
	Made time.Time
	Due  time.Time `json:",omitzero"` // next automatic rotation; zero for never
	// Replacing is set during a rotation. Waits then lists the nodes that the rotation is waiting
	// for.
	Replacing bool     `json:",omitempty"`
	Waits     []string `json:",omitempty"`
}

// Keys returns the cluster's keys with their creation and next rotation times.
func (p Params) Keys(created KeyTimes) []KeyRow {
	cycle := p.RotateKeys
	if cycle == 0 {
		cycle = DefaultKeyRotation
	}

	row := func(key string, created int64, interval Cycle) KeyRow {
		r := KeyRow{Key: key, Made: time.Unix(created, 0).UTC()}
		if interval > 0 {
			r.Due = r.Made.Add(time.Duration(interval))
		}
		return r
	}

	return []KeyRow{
		row(KeyCA, created.CA, p.RotateCA),
		row(KeySigning, created.Signing, cycle),
		row(KeyGossip, created.Gossip, cycle),
	}
}

// KeyChange requests a rotation of the CA, or of the signing and gossip keys.
type KeyChange struct {
	CA   bool `json:"ca,omitempty"`
	Keys bool `json:"keys,omitempty"`
}
