package fastpath

import "testing"

// A new policy replaces a network's programs. Meanwhile, the reason must not promise shortcuts that never come.
func TestLastingReasonForNoShortcutsComesFirst(t *testing.T) {
	gateway := link{name: "uplink"}
	for name, c := range map[string]struct {
		network   network
		off, want error
	}{
		"audit mode": {network{gateway: gateway, isAudited: true}, errNotYet, errAudited},
		"internal":   {network{}, errNotYet, errInternal},
		"no other":   {network{gateway: gateway}, errNotYet, errNotYet},
		"turned off": {network{gateway: gateway, isAudited: true}, errTurnedOff, errTurnedOff},
	} {
		if got := (view{}).shortcutsOf(&c.network, Path{Off, c.off}); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
