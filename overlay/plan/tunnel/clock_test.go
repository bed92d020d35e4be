package tunnel

import (
	"testing"
	"time"
)

func TestKeysFromFuture(t *testing.T) {
	made := time.Unix(1e9, 0)
	k := New(made, new(node).generateKey)
	k.Used = made.Add(time.Hour)
	for age, want := range map[time.Duration]bool{-time.Hour: true, time.Minute: true, time.Hour - time.Second: false, MaxKeyAge: false} {
		if got := k.AreFromFuture(made.Add(age)); got != want {
			t.Errorf("AreFromFuture() after %s = %v", age, got)
		}
	}
}

func TestRewindKeepsTheBusyKeyUntilItIsIdle(t *testing.T) {
	for busy := range 2 {
		generate, now := new(node).generateKey, time.Unix(1e9, 0)
		old := New(now.Add(time.Hour), generate)
		old.Leaving[0] = busy == 1

		k := old.Rewind(now, generate)
		if k.Private[busy] != old.Private[busy] || k.Private[1-busy] == old.Private[1-busy] || k.AreFromFuture(now) {
			t.Errorf("with traffic on device %d, got %+v", busy, k)
		}

		var r Rotation
		k, _, _ = r.Step(k, now, nil, generate)
		k, _, _ = r.Step(k, now.Add(idleTime), nil, generate)
		if _, isRenewing := k.Renewing(); isRenewing || k.Private[busy] == old.Private[busy] || k.Leaving != [2]bool{} {
			t.Errorf("once device %d is idle, got %+v", busy, k)
		}
	}
}
