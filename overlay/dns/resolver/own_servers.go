//go:build linux

package resolver

import (
	"github.com/heddle-net/heddle/overlay/dns"
)

// overridable returns the host's resolvers as an upstream that a workload's own servers replace.
func overridable(host dns.Upstream) dns.Upstream {
	return dns.Overridable{Upstream: host, DialFrom: dialerInside}
}
