package agent

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
)

// This file formats options as flags of `heddle attach`, so that a user can paste them from a
// message.

// flagOf is the name of a flag whose values have type T.
type flagOf[T comparable] string

// single returns the flag with a value, or nothing for the zero value.
func (f flagOf[T]) single(value T) []string {
	var zero T
	if value == zero {
		return nil
	}
	return []string{string(f) + " " + shell.Quote(fmt.Sprint(value))}
}

// all returns the flag once for each value.
func (f flagOf[T]) all(values []T) (flags []string) {
	for _, v := range values {
		flags = append(flags, f.single(v)...)
	}
	return flags
}

// switchFlag returns the formatter of a flag that takes no value.
func switchFlag(name string) func(bool) []string {
	return func(on bool) []string {
		if !on {
			return nil
		}
		return []string{name}
	}
}

func labelFlags(labels map[string]string) (flags []string) {
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		flag := "--label " + shell.Quote(key) + "="
		if labels[key] != "" {
			flag += shell.Quote(labels[key])
		}
		flags = append(flags, flag)
	}
	return flags
}

func publishFlags(all []overlay.Publish) []string {
	return flagOf[overlay.Publish]("--publish").all(overlay.Ranges(all))
}

// routingFlags returns flags of `podman network create`, because `heddle attach` has none for routes.
func routingFlags(r overlay.Routing) (flags []string) {
	for _, route := range r.Static {
		flags = append(flags, fmt.Sprintf("--route %s,%s,%d", route.Destination, route.Gateway, route.Metric))
	}
	if r.Metric != 0 {
		flags = append(flags, fmt.Sprint("--opt metric=", r.Metric))
	}
	return append(flags, switchFlag("--opt no_default_route=true")(r.NoDefault)...)
}

// dnsServerFlags returns flags of Podman. It omits the container's own servers, which its engine
// reports again after each start.
func dnsServerFlags(s overlay.DNSServers) []string {
	return flagOf[netip.Addr]("--dns").all(slices.Concat(s.Engine, s.Network))
}

func tapFlags(t overlay.Tap) []string {
	return append(flagOf[string]("--tap").single(t.Name), tapSettings(t)...)
}

// tapSettings returns the flags of a tap, except for its name.
func tapSettings(t overlay.Tap) []string {
	flags := flagOf[uint32]("--tap-user").single(t.User)
	if t.SingleQueue {
		flags = append(flags, "--tap-single-queue")
	}
	return flags
}

// healthFlags omits the settings that have their default values.
func healthFlags(h overlay.Health) (flags []string) {
	switch h.Kind {
	case "":
		return nil
	case overlay.HealthCmd:
		flags = flagOf[string]("--health-cmd").single(h.Command)
	case overlay.HealthHTTP:
		flags = flagOf[string]("--health").single("http:" + h.Path)
	default:
		flags = flagOf[overlay.HealthKind]("--health").single(h.Kind)
	}

	h = h.DefaultHealth()
	defaults := overlay.Health{Kind: h.Kind}.DefaultHealth()
	add := func(flag string, value, defaultValue any) {
		if value != defaultValue {
			flags = append(flags, fmt.Sprint(flag, " ", value))
		}
	}
	add("--health-port", h.Port, defaults.Port)
	add("--health-interval", h.Interval, defaults.Interval)
	add("--health-timeout", h.Timeout, defaults.Timeout)
	add("--health-rise", h.Rise, defaults.Rise)
	add("--health-fall", h.Fall, defaults.Fall)
	return flags
}

// missingFlags returns the flags of before that are not in after. A label is identified by its key.
func missingFlags(before, after []string) []string {
	key := func(flag string) string { return strings.Split(flag, "=")[0] }
	return slices.DeleteFunc(before, func(flag string) bool {
		return slices.ContainsFunc(after, func(other string) bool { return key(other) == key(flag) })
	})
}
