package overlay

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// PortSpan are the ports from First to Last.
type PortSpan struct {
	First uint16 `json:"first"`
	Last  uint16 `json:"last"`
}

// PortList are ports, whatever their protocol, as spans in order that neither overlap nor touch.
type PortList []PortSpan

// DefaultPublishable are the ports at which workers may publish services in a cluster that has no
// list of its own. Of those that take privileges on a host, it has the web's alone.
var DefaultPublishable = PortList{{80, 80}, {443, 443}, {1024, 65535}}

// ParsePortList reads a list as people write it: "80, 443, 1024-65535", or "none".
func ParsePortList(option, text string) (PortList, error) {
	if strings.TrimSpace(text) == "none" {
		return PortList{}, nil
	}
	var all PortList
	for part := range strings.SplitSeq(text, ",") {
		from, to, several := strings.Cut(part, "-")
		if !several {
			to = from
		}
		first, err := strconv.ParseUint(strings.TrimSpace(from), 10, 16)
		last, err2 := strconv.ParseUint(strings.TrimSpace(to), 10, 16)
		if err != nil || err2 != nil || first == 0 || last < first {
			return nil, Errorf(Invalid, "%s %q: %q is neither a port nor a range of them; write it as 80,443,1024-65535, or none", option, text, part)
		}
		all = append(all, PortSpan{uint16(first), uint16(last)})
	}
	return PortList{}.With(all...), nil
}

// With is the list with more ports.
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

// Validate checks a list that came from elsewhere.
func (l PortList) Validate() error {
	for i, s := range l {
		if s.First == 0 || s.Last < s.First || i > 0 && int(s.First) <= int(l[i-1].Last)+1 {
			return Errorf(Invalid, "the ports %d-%d are no range, or not in order; write them as 80,443,1024-65535", s.First, s.Last)
		}
	}
	return nil
}

// Has says whether all ports of a span are on the list.
func (l PortList) Has(want PortSpan) bool {
	return slices.ContainsFunc(l,
		func(s PortSpan) bool { return s.First <= want.First && want.Last <= s.Last })
}

// String is the list as ParsePortList reads it.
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
