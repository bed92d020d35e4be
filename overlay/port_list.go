package overlay

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// PortSpan is an inclusive range of ports.
type PortSpan struct {
	First uint16 `json:"first"`
	Last  uint16 `json:"last"`
}

// isApartFrom reports whether s starts after prev, with at least one port between them.
func (s PortSpan) isApartFrom(prev PortSpan) bool { return int(s.First) > int(prev.Last)+1 }

// PortList is a set of ports of any protocol. Its spans are sorted, and neither overlap nor touch.
type PortList []PortSpan

// DefaultPublishable is the default list of ports on which workers may publish services. Its only
// privileged ports are those for HTTP and HTTPS.
var DefaultPublishable = PortList{{First: 80, Last: 80}, {First: 443, Last: 443}, {First: 1024, Last: 65535}}

// ParsePortList parses a list such as "80, 443, 1024-65535", or "none". option names the flag in
// errors.
func ParsePortList(option, text string) (PortList, error) {
	if strings.TrimSpace(text) == "none" {
		return PortList{}, nil
	}

	var spans PortList
	for part := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, firstErr := strconv.ParseUint(strings.TrimSpace(from), 10, 16)
		last, lastErr := strconv.ParseUint(strings.TrimSpace(to), 10, 16)
		if firstErr != nil || lastErr != nil || first == 0 || last < first {
			return nil, Errorf(Invalid,
				"invalid %s %q: %q is not a port or port range; use the form 80,443,1024-65535, or none", option, text, part)
		}
		spans = append(spans, PortSpan{First: uint16(first), Last: uint16(last)})
	}
	return PortList{}.With(spans...), nil
}

// With returns the union of l and more.
func (l PortList) With(more ...PortSpan) PortList {
	all := slices.Concat(l, more)
	slices.SortFunc(all, func(a, b PortSpan) int { return cmp.Compare(a.First, b.First) })

	merged := PortList{}
	for _, s := range all {
		if i := len(merged) - 1; i >= 0 && !s.isApartFrom(merged[i]) {
			merged[i].Last = max(merged[i].Last, s.Last)
			continue
		}
		merged = append(merged, s)
	}
	return merged
}

// Validate checks that a decoded list is well formed.
func (l PortList) Validate() error {
	for i, s := range l {
		outOfOrder := i > 0 && !s.isApartFrom(l[i-1])
		if s.First == 0 || s.Last < s.First || outOfOrder {
			return Errorf(Invalid,
				"invalid port range %d-%d; list ports in ascending order, such as 80,443,1024-65535", s.First, s.Last)
		}
	}
	return nil
}

// Has reports whether the list contains every port of want.
func (l PortList) Has(want PortSpan) bool {
	return slices.ContainsFunc(l,
		func(s PortSpan) bool { return s.First <= want.First && want.Last <= s.Last })
}

// String formats the list in the syntax of ParsePortList.
func (l PortList) String() string {
	var parts []string
	for _, s := range l {
		if s.First == s.Last {
			parts = append(parts, strconv.Itoa(int(s.First)))
			continue
		}
		parts = append(parts, fmt.Sprintf("%d-%d", s.First, s.Last))
	}
	return cmp.Or(strings.Join(parts, ","), "none")
}
