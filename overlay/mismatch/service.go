package mismatch

import (
	"cmp"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Service compares a service with a spec.
func Service(have overlay.ServiceRow, want overlay.ServiceSpec) (l List) {
	Value(&l, "--endpoint-mode", have.Mode, want.Mode)
	Subset(&l, "--vip", have.VIPs, want.VIPs)
	l.Updatable(func() {
		Set(&l, "--port", have.Ports, want.Ports)
		Set(&l, "--alias", have.Aliases, want.Aliases)
		Set(&l, "--external", have.External, want.External)
		l.published(have.Publish, want.Publish)
		Set(&l, "--ingress-node", have.IngressNodes, want.IngressNodes)
		Map(&l, "--selector", have.Selector, want.Selector)
		l.health(effectiveHealth(overlay.ServiceSpec{Health: have.Health, Ports: have.Ports, Publish: have.Publish}),
			effectiveHealth(want))
		l.balancing(have.Policy, want.Policy)
		l.labels(have.Labels, want.Labels)
	})
	return l
}

// published compares published ports, however they are split into ranges. A requested port without a
// number matches any number.
func (l *List) published(have, want []overlay.Publish) {
	have = slices.Clone(have)
	var remaining []overlay.Publish
	for _, w := range want {
		wasAllocatedFor := func(h overlay.Publish) bool {
			isRequestedByNumber := slices.ContainsFunc(want, h.Clashes)
			h.Port = 0
			return h == w && !isRequestedByNumber
		}
		if w.Port == 0 {
			if i := slices.IndexFunc(have, wasAllocatedFor); i >= 0 {
				have = slices.Delete(have, i, i+1)
				continue
			}
		}
		remaining = append(remaining, w)
	}
	Set(l, "--publish", publishedRanges(have), publishedRanges(remaining))
}

// publishedRanges returns the ports as text, merged into the longest possible ranges.
func publishedRanges(ports []overlay.Publish) (ranges []string) {
	slices.SortFunc(ports, func(a, b overlay.Publish) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.Mode, b.Mode),
			a.Addr.Compare(b.Addr), cmp.Compare(a.Port, b.Port))
	})

	for _, p := range overlay.Ranges(ports) {
		text := p.String()
		if p.Mode == overlay.PublishLocal {
			text += " (local)"
		}
		ranges = append(ranges, text)
	}
	return ranges
}

// effectiveHealth returns a service's health check with all defaults filled in.
func effectiveHealth(s overlay.ServiceSpec) overlay.Health {
	s.Health.Port = s.ProbePort()
	return s.Health.DefaultHealth()
}

func (l *List) health(have, want overlay.Health) {
	kind := func(h overlay.Health) string { return strings.TrimSuffix(string(h.Kind)+":"+h.Path, ":") }
	Value(l, "--health", kind(have), kind(want))
	if have.Kind == "" || want.Kind == "" {
		return
	}

	Value(l, "--health-port", have.Port, want.Port)
	Value(l, "--health-interval", have.Interval, want.Interval)
	Value(l, "--health-timeout", have.Timeout, want.Timeout)
	Value(l, "--health-rise", have.Rise, want.Rise)
	Value(l, "--health-fall", have.Fall, want.Fall)
}

func (l *List) balancing(have, want overlay.Policy) {
	Value(l, "--prefer", have.Prefer, want.Prefer)
	Value(l, "--affinity", have.Affinity, want.Affinity)
	Map(l, "--weight", have.Weights, want.Weights)
	Value(l, "--slow-start", have.SlowStart, want.SlowStart)
	Value(l, "--close-after", have.CloseAfter, want.CloseAfter)
	Set(l, "--allow-from", have.AllowFrom, want.AllowFrom)
	Value(l, "--hide-client", have.HideClient, want.HideClient)
	Value(l, "--proxy-protocol", have.ProxyProtocol, want.ProxyProtocol)
}
