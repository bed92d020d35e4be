package overlay

import (
	"strings"
	"testing"
	"time"
)

func TestValidateDevice(t *testing.T) {
	key := WireGuardKey{9} // the base point
	for name, tc := range map[string]struct {
		r    AttachRequest
		want string
	}{
		"plain":          {AttachRequest{Device: DeviceRequest{key, 0}, Tags: []string{"admin"}}, ""},
		"expiring":       {AttachRequest{Device: DeviceRequest{key, time.Hour}}, ""},
		"no key":         {AttachRequest{Device: DeviceRequest{Lifetime: time.Hour}}, "public key"},
		"low-order key":  {AttachRequest{Device: DeviceRequest{WireGuardKey{1}, 0}}, "public key"},
		"expired":        {AttachRequest{Device: DeviceRequest{key, -time.Hour}}, "lifetime"},
		"too long":       {AttachRequest{Device: DeviceRequest{key, MaxDeviceLifetime + 1}}, "lifetime"},
		"with the host":  {AttachRequest{Device: DeviceRequest{key, 0}, Host: true}, "namespace"},
		"with a service": {AttachRequest{Device: DeviceRequest{key, 0}, Service: "shop"}, "service"},
	} {
		tc.r.Name, tc.r.Network = "phone", "blue"
		err := tc.r.Validate()
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got error %v, want %q", name, err, tc.want)
		}
	}
}

func TestDeviceIsExpired(t *testing.T) {
	now := time.Unix(1e9, 0)
	for expires, want := range map[time.Time]bool{{}: false, now.Add(time.Second): false, now: true} {
		if got := (Device{Expires: expires}).IsExpired(now); got != want {
			t.Errorf("expiry %v: got %t, want %t", expires, got, want)
		}
	}
}
