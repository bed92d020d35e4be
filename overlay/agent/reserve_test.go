package agent

import (
	"net/netip"
	"testing"
)

// A previous address is only a preference, so it never makes a container's start need a manager.
func TestReuse(t *testing.T) {
	env := newFakeEnv()
	env.grantSize = 8
	a, _ := start(t, env)
	web := attach(t, a, "web").IPv4.Addr()
	env.set(func() { env.managersDown = true })

	for _, tc := range []struct {
		what string
		ip   netip.Addr
		want bool
	}{
		{"in use", web, false},
		{"idle", web.Next(), true},
		{"reserved", web.Next(), false},
		{"no longer leased", netip.MustParseAddr("10.20.0.200"), false},
	} {
		if got, err := a.Reuse(t.Context(), blue, tc.ip); got != tc.want || err != nil {
			t.Errorf("%s: Reuse(%s) = %t, %v; want %t", tc.what, tc.ip, got, err, tc.want)
		}
	}
}
