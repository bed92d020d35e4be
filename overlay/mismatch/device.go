package mismatch

import (
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// clockTolerance allows for the difference between the clocks of the CLI and of a remote daemon.
const clockTolerance = time.Minute

// Device compares a device with a request that gives its network by name. The device's original
// lifetime is not stored, so it matches unless the device would outlive a new one.
func Device(have overlay.Endpoint, want overlay.AttachRequest, now time.Time) (l List) {
	Value(&l, "--network", have.NetworkName, want.Network)
	IfGiven(&l, "--public-key", have.Device.PublicKey, want.Device.PublicKey)
	IfGiven(&l, "--ip", have.IPv4.Addr(), want.IP)
	IfGiven(&l, "--ip6", have.IPv6.Addr(), want.IP6)
	Set(&l, "--tag", have.Tags, want.Tags)

	expires, lifetime := have.Device.Expires, want.Device.Lifetime
	switch {
	case expires.IsZero() && lifetime != 0:
		l.addf("it never expires")
	case !expires.IsZero() && (lifetime == 0 || expires.Sub(now) > lifetime+clockTolerance):
		l.addf("it expires at %s", expires.Format(time.RFC3339))
	}
	return l
}
