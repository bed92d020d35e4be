package terms

import (
	"maps"
	"testing"

	"github.com/heddle-net/heddle/overlay/event"
)

func TestText(t *testing.T) {
	for _, tt := range []struct {
		translate   func(string) string
		value, want string
	}{
		{Stage.Text, "allow-set", "VTEP allowlist"},
		{Stage.Text, "tunnel", "tunnel"},
		{Stage.Text, "", ""},
		{EventAction.Text, "installed", "installed"}, // "in" is not a whole word
		{Found, "first stage: the network is encrypted", "bridge bypass: the network is encrypted"},
		{Found, "as wanted; the probe was refused", "as desired; the probe was refused"},
		{Found, "a rule is not wanted", "a rule is not wanted"},
		{CounterName, "drift repaired: lock", "drift repaired: source guard"},
		{CounterName, "frames dropped: forged by web in blue (ip)", "frames dropped: spoofed by web in blue (ip)"},
	} {
		if got := tt.translate(tt.value); got != tt.want {
			t.Errorf("%q became %q, want %q", tt.value, got, tt.want)
		}
	}
}

func TestEvent(t *testing.T) {
	type attributes = map[string]string
	for _, tt := range []struct{ in, want event.Event }{
		{
			event.Event{Kind: event.Backend, Action: "out", Attributes: attributes{"reason": "suspended", "service": "lock"}},
			event.Event{Action: "deactivated", Attributes: attributes{"reason": "unreachable", "service": "lock"}},
		},
		{
			event.Event{Kind: event.Kernel, Action: "repaired", Attributes: attributes{"what": "fdb, lock"}},
			event.Event{Action: "repaired", Attributes: attributes{"objects": "fdb, source guard"}},
		},
	} {
		before := maps.Clone(tt.in.Attributes)
		if got := Event(tt.in); got.Action != tt.want.Action || !maps.Equal(got.Attributes, tt.want.Attributes) {
			t.Errorf("%+v became %+v, want %+v", tt.in, got, tt.want)
		}
		if !maps.Equal(tt.in.Attributes, before) {
			t.Errorf("the original's attributes changed to %v", tt.in.Attributes)
		}
	}
}

// EventAction ignores an event's kind, so each of its entries must belong to exactly one kind.
func TestTranslatedActionsHaveOneKind(t *testing.T) {
	kinds := map[string]int{}
	for _, actions := range event.Actions {
		for _, action := range actions {
			kinds[action]++
		}
	}
	for action := range EventAction {
		if kinds[action] != 1 {
			t.Errorf("%d kinds of event have the action %q", kinds[action], action)
		}
	}
}
