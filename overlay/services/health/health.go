// Package health derives an endpoint's health from the results of its health checks.
//
// It does no I/O; the caller runs the checks. An endpoint has a single health state, and is healthy
// only if it passes its own check and those of all its services.
package health

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/heddle-net/heddle/overlay"
)

// Checks returns an endpoint's own check and those of its services, without duplicates and with
// defaults applied. Command checks of services are ignored, because services come from other hosts.
func Checks(r *overlay.Record, own overlay.Health, services []overlay.Service) []overlay.Health {
	var checks []overlay.Health
	add := func(h overlay.Health) {
		h = h.DefaultHealth()
		hasTarget := h.Port != 0 || h.Kind == overlay.HealthCmd
		if hasTarget && h.ValidateHealth() == nil && !slices.Contains(checks, h) {
			checks = append(checks, h)
		}
	}

	for _, s := range services {
		if s.Network != r.Network || !s.Selects(r) {
			continue
		}
		if h := s.Health; h.Kind != overlay.HealthCmd {
			h.Port = s.ProbePort()
			h.Proxied = expectsProxy(s, h)
			add(h)
		}

		// The endpoint's own check defaults to the port of its first service that has one.
		if own.Port == 0 && own.Kind != overlay.HealthCmd {
			own.Port = s.ProbePort()
		}
		own.Proxied = own.Proxied || expectsProxy(s, own)
	}
	add(own)

	slices.SortFunc(checks, func(a, b overlay.Health) int {
		return cmp.Or(
			cmp.Compare(a.Kind, b.Kind),
			cmp.Compare(a.Port, b.Port),
			cmp.Compare(a.Path, b.Path),
			cmp.Compare(a.Command, b.Command),
		)
	})
	return checks
}

// expectsProxy reports whether h checks a port on which the service's backends expect a PROXY
// protocol header, that is, the target of a published port.
func expectsProxy(s overlay.Service, h overlay.Health) bool {
	if !s.Policy.ProxyProtocol || h.Kind != overlay.HealthHTTP {
		return false
	}
	return slices.ContainsFunc(s.Follow(), func(p overlay.Publish) bool {
		return p.Proto == "tcp" && p.Target <= h.Port && int(h.Port-p.Target) < p.Size()
	})
}

// Target returns the address to check, preferring IPv4.
func Target(ips []netip.Addr, h overlay.Health) netip.AddrPort {
	if len(ips) == 0 {
		return netip.AddrPort{}
	}
	i := max(0, slices.IndexFunc(ips, netip.Addr.Is4))
	return netip.AddrPortFrom(ips[i], h.Port)
}

// CheckState tracks the results of one check. It is not safe for concurrent use.
type CheckState struct {
	rise, fall    int
	verdict       Verdict
	contradicting int    // consecutive results that contradict the state; failures while starting
	last          string // the last result
	repeats       int    // consecutive results equal to last
	refusal       string // the last answer, if it was a failure; a timeout is no answer
}

// Verdict is an endpoint's state according to one check.
type Verdict struct {
	State string // overlay.HealthStarting, HealthHealthy or HealthUnhealthy
	Cause string // why it is not healthy, if known
}

// TimedOut is the cause of a check that got no answer in time.
const TimedOut = "timed out"

// IsTimeout reports whether a cause is TimedOut, which the output of a command may follow.
func IsTimeout(cause string) bool { return strings.HasPrefix(cause, TimedOut) }

// Excludes reports whether the verdict rules an endpoint out even as a last resort.
func (v Verdict) Excludes() bool { return v.State != overlay.HealthHealthy && !IsTimeout(v.Cause) }

// NewCheckState returns a CheckState with the verdict v: starting for a new endpoint, and otherwise
// the last published one.
func NewCheckState(h overlay.Health, v Verdict) *CheckState {
	h = h.DefaultHealth()
	c := &CheckState{rise: h.Rise, fall: h.Fall, verdict: v}
	if v.Excludes() {
		c.refusal = v.Cause
	}
	return c
}

// Verdict returns the current verdict.
func (c *CheckState) Verdict() Verdict { return c.verdict }

// Observe records a result, which is "" for a success and otherwise the cause of the failure. It
// reports whether the verdict changed.
//
// The first success makes a starting endpoint healthy. Until then, or until [CheckState.EndStartPeriod],
// it stays starting, and gets a cause after as many failures as make a healthy endpoint unhealthy.
// Another cause replaces it after as many consecutive occurrences.
//
// A timeout after a refusal counts as that refusal, so that a database standby does not become the
// last resort by hanging.
func (c *CheckState) Observe(failure string) (changed bool) {
	if IsTimeout(failure) {
		failure = cmp.Or(c.refusal, failure)
	} else {
		c.refusal = failure
	}

	before := c.verdict
	c.updateCause(failure)

	passed := failure == ""
	agrees := passed == (c.verdict.State == overlay.HealthHealthy)
	if agrees && c.verdict.State != overlay.HealthStarting {
		c.contradicting = 0
		return c.verdict != before
	}

	c.contradicting++
	switch c.verdict.State {
	case overlay.HealthStarting:
		if passed {
			c.verdict = Verdict{State: overlay.HealthHealthy}
		} else if c.contradicting >= c.fall && c.verdict.Cause == "" {
			c.verdict.Cause = failure
		}
	case overlay.HealthUnhealthy:
		if c.contradicting >= c.rise {
			c.verdict = Verdict{State: overlay.HealthHealthy}
		}
	default:
		if c.contradicting >= c.fall {
			c.verdict = Verdict{State: overlay.HealthUnhealthy, Cause: failure}
		}
	}

	if c.verdict.State != before.State {
		c.contradicting = 0
	}
	return c.verdict != before
}

// ObserveLatePass is like Observe for a check that passed after its timeout.
func (c *CheckState) ObserveLatePass() (changed bool) {
	c.refusal = ""
	return c.Observe(TimedOut)
}

// updateCause replaces the verdict's cause, if it has one, with a failure that keeps occurring or that
// changes the endpoint's rank.
func (c *CheckState) updateCause(failure string) {
	if failure != c.last {
		c.last = failure
		c.repeats = 0
	}
	c.repeats++

	changesRank := IsTimeout(failure) != IsTimeout(c.verdict.Cause)
	if failure != "" && c.verdict.Cause != "" && (c.repeats == c.fall || changesRank) {
		c.verdict.Cause = failure
	}
}

// StartPeriod is how long an endpoint may fail its check before it counts as unhealthy instead of
// starting.
const StartPeriod = 30 * time.Second

// EndStartPeriod makes a starting endpoint that has a cause unhealthy, and reports whether it did. Call
// it after each result once StartPeriod has passed.
func (c *CheckState) EndStartPeriod() (changed bool) {
	if c.verdict.State != overlay.HealthStarting || c.verdict.Cause == "" {
		return false
	}
	c.verdict.State = overlay.HealthUnhealthy
	c.contradicting = 0
	return true
}

// Combine returns the health to publish for an endpoint: the worst verdict, with the first cause for
// it. It returns "" if there are no checks.
func Combine(verdicts []Verdict) string {
	if slices.ContainsFunc(verdicts, Verdict.Excludes) { // one check's timeout must not hide another's refusal
		verdicts = slices.DeleteFunc(slices.Clone(verdicts), func(v Verdict) bool { return !v.Excludes() })
	}

	worstFirst := []string{overlay.HealthUnhealthy, overlay.HealthStarting, overlay.HealthHealthy}
	for _, worst := range worstFirst {
		matches := slices.DeleteFunc(slices.Clone(verdicts), func(v Verdict) bool { return v.State != worst })
		if len(matches) == 0 {
			continue
		}
		if i := slices.IndexFunc(matches, func(v Verdict) bool { return v.Cause != "" }); i >= 0 {
			return worst + ": " + SanitizeCause(matches[i].Cause)
		}
		return worst
	}
	return ""
}

// ParseVerdict parses a published health string. Empty and unknown states count as healthy.
func ParseVerdict(health string) Verdict {
	state, cause := overlay.SplitHealth(health)
	if state != overlay.HealthStarting && state != overlay.HealthUnhealthy {
		return Verdict{State: overlay.HealthHealthy}
	}
	return Verdict{State: state, Cause: cause}
}

// maxCauseLength is the maximum length of a cause, in bytes.
const maxCauseLength = 200

// SanitizeCause sanitizes a cause to a single line. It replaces unprintable characters with spaces, and
// keeps only the end of a long text, and whether it is a timeout.
func SanitizeCause(s string) string {
	isBlank := func(r rune) bool { return unicode.IsSpace(r) || !unicode.IsPrint(r) }
	s = strings.ToValidUTF8(s, " ")
	s = strings.Join(strings.FieldsFunc(s, isBlank), " ")
	if len(s) <= maxCauseLength {
		return s
	}

	start := "…"
	if IsTimeout(s) {
		start = TimedOut + ": …"
	}
	s = s[len(s)-maxCauseLength+len(start):]
	for !utf8.RuneStart(s[0]) {
		s = s[1:]
	}
	return start + s
}
