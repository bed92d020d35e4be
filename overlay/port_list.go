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

// PortList is a set of ports of any protocol. Its spans are sorted, and neither overlap nor touch.
type PortList []PortSpan

// DefaultPublishable is the default list of ports on which workers may publish services. Its only
// privileged ports are those for HTTP and HTTPS.
var DefaultPublishable = PortList{{80, 80}, {443, 443}, {1024, 65535}}

// ParsePortList parses a list such as "80, 443, 1024-65535", or "none". option names the flag in
// errors.
func ParsePortList(option, text string) (PortList, error) {
	if strings.TrimSpace(text) == "none" {
		return PortList{}, nil
	}
	var all PortList
	for part := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, err := strconv.ParseUint(strings.TrimSpace(from), 10, 16)
		last, err2 := strconv.ParseUint(strings.TrimSpace(to), 10, 16)
		if err != nil || err2 != nil || first == 0 || last < first {
			return nil, Errorf(Invalid, "invalid %s %q: %q is not a port or port range; use the form 80,443,1024-65535, or none", option, text, part)
		}
		all = append(all, PortSpan{uint16(first), uint16(last)})
	}
	return PortList{}.With(all...), nil
}

// With returns the union of l and more.
func (l PortList) With(more ...PortSpan) PortList {
	all := slices.Concat(l, more)
	slices.SortFunc(all, func(a, b PortSpan) int { return cmp.Compare(a.First, b.First) })
	merged := PortList{}
	for _, s := range all {
		if i := len(merged) - 1; i >= 0 && int(s.First) <= int(merged[i].Last)+1 {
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
		if s.First == 0 || s.Last < s.First || i > 0 && int(s.First) <= int(l[i-1].Last)+1 {
			return Errorf(Invalid, "invalid port range %d-%d; list ports in ascending order, such as 80,443,1024-65535", s.First, s.Last)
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
