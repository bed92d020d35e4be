package overlay

import (
	"cmp"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// Rate is a bandwidth in bits per second, including Ethernet headers. As a limit, 0 means none.
type Rate uint64

// MinRate and MaxRate bound a bandwidth limit.
const (
	MinRate Rate = 1e3
	MaxRate Rate = 1e12
)

const unlimited = "unlimited"

// rateUnits are the decimal units of tc(8), largest first.
var rateUnits = []struct {
	name string
	size Rate
}{{"tbit", 1e12}, {"gbit", 1e9}, {"mbit", 1e6}, {"kbit", 1e3}, {"bit", 1}}

var ratePattern = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?) ?([A-Za-z/]*)$`)

// ParseRate parses a bandwidth limit such as 50mbit, 1.5Gbit/s or "unlimited". It accepts only units
// that spell out "bit": mbps means megabits to most people, but megabytes to tc. option names the
// setting in errors.
func ParseRate(option, s string) (Rate, error) {
	if strings.EqualFold(s, unlimited) {
		return 0, nil
	}

	match := ratePattern.FindStringSubmatch(s)
	if match == nil {
		return 0, Errorf(Invalid, "invalid %s %.40q: use a rate such as 50mbit, 500kbit or 1.5gbit, or unlimited",
			option, s)
	}
	number, unit := match[1], match[2]
	if unit == "" {
		return 0, Errorf(Invalid,
			"invalid %s %.40q: the unit is missing; use kbit, mbit or gbit, as in 50mbit, or unlimited", option, s)
	}
	size, ok := rateUnitSize(unit)
	if !ok {
		return 0, Errorf(Invalid,
			"invalid %s %.40q: the unit is ambiguous or unknown; use kbit, mbit or gbit, as in 50mbit (1 MB/s is 8mbit)",
			option, s)
	}

	n, _ := strconv.ParseFloat(number, 64) // infinite if it is too large
	rate := math.Round(n * float64(size))
	if rate < float64(MinRate) || rate > float64(MaxRate) {
		return 0, Errorf(Invalid, "invalid %s %.40q: use a rate from %s to %s, or unlimited",
			option, s, MinRate, MaxRate)
	}
	return Rate(rate), nil
}

// rateUnitSize returns the size of a unit such as "mbit" or "Gbit/s".
func rateUnitSize(name string) (size Rate, ok bool) {
	name = strings.TrimSuffix(strings.ToLower(name), "/s")
	for _, unit := range rateUnits {
		if unit.name == name {
			return unit.size, true
		}
	}
	return 0, false
}

// String returns the rate in a form that ParseRate accepts.
func (r Rate) String() string {
	for _, unit := range rateUnits {
		if r >= unit.size {
			return strconv.FormatFloat(float64(r)/float64(unit.size), 'f', -1, 64) + unit.name
		}
	}
	return unlimited
}

// Limit is a bandwidth limit for one direction. The zero value means none.
type Limit struct {
	Rate Rate `json:"rate,omitempty"` // bits per second
	// Burst is how many bytes may pass at once after a pause. 0 selects 20 ms at Rate.
	Burst uint64 `json:"burst,omitempty"`
}

// maxBurst is the largest Limit.Burst.
const maxBurst = 1 << 30

// Bandwidth holds an endpoint's bandwidth limits.
type Bandwidth struct {
	In  Limit `json:"in,omitzero"`  // for traffic to the workload
	Out Limit `json:"out,omitzero"` // for traffic from the workload
}

func (b Bandwidth) String() string {
	return "in " + b.In.Rate.String() + ", out " + b.Out.Rate.String()
}

// BandwidthUpdate changes an endpoint's bandwidth limits. A nil field keeps the current limit, and
// the zero Limit removes it.
type BandwidthUpdate struct {
	In  *Limit `json:"in,omitempty"`
	Out *Limit `json:"out,omitempty"`
}

// ParseBandwidth parses the driver options rate-in and rate-out, which are empty if they are not set.
func ParseBandwidth(in, out string) (u BandwidthUpdate, err error) {
	parse := func(option, s string) (*Limit, error) {
		if s == "" {
			return nil, nil
		}
		r, err := ParseRate(option, s)
		return &Limit{Rate: r}, err
	}

	if u.In, err = parse("rate-in", in); err != nil {
		return u, err
	}
	u.Out, err = parse("rate-out", out)
	return u, err
}

// Apply returns b with the update applied.
func (u BandwidthUpdate) Apply(b Bandwidth) Bandwidth {
	return Bandwidth{In: *cmp.Or(u.In, &b.In), Out: *cmp.Or(u.Out, &b.Out)}
}

// Validate checks the rates and bursts.
func (u BandwidthUpdate) Validate() error {
	b := u.Apply(Bandwidth{})
	for _, limit := range []Limit{b.In, b.Out} {
		if limit == (Limit{}) {
			continue
		}
		if limit.Rate < MinRate || limit.Rate > MaxRate {
			return Errorf(Invalid, "invalid bandwidth limit of %d bits per second: use a rate from %s to %s",
				limit.Rate, MinRate, MaxRate)
		}
		if limit.Burst > maxBurst {
			return Errorf(Invalid, "invalid burst of %d bytes: use at most %d", limit.Burst, maxBurst)
		}
	}
	return nil
}
