package tunnel

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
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

func TestRewindWaitsForPeerThatIsDown(t *testing.T) {
	generate := new(node).generateKey
	old := New(start, generate)
	rewound := old.Rewind(start, generate)
	again := rewound.Rewind(start.Add(keepLimit/2), generate)
	if again.Private[0] != old.Private[0] || again.Private[1] == rewound.Private[1] {
		t.Errorf("a second Rewind must keep the old key and replace the new one; got %+v", again)
	}

	requested := rewound
	requested.Begin(start)
	rotating := old
	rotating.Leaving[1] = true
	var r Rotation
	finished, _, _ := r.Step(rewound, start, nil, generate)
	finished, _, _ = r.Step(finished, start.Add(idleTime), nil, generate)
	var stored Keys
	encoded, _ := json.Marshal(rewound)
	if err := json.Unmarshal(encoded, &stored); err != nil {
		t.Fatal(err)
	}

	onOldKey := Session{Routed: true, Alive: [2]bool{0: true}}
	for _, tt := range []struct {
		name       string
		keys       Keys
		after      time.Duration
		session    Session
		isUp, want bool
	}{
		{"the peer is down", rewound, keepLimit - 1, onOldKey, false, true},
		{"after a restart", stored, 0, onOldKey, false, true},
		{"after a second Rewind", again, keepLimit - 1, onOldKey, false, true},
		{"the peer is up", rewound, 0, onOldKey, true, false},
		{"the peer has switched", rewound, 0, Session{Routed: true, Device: 1, Alive: [2]bool{true, true}}, false, false},
		{"the old key does not reach the peer", rewound, 0, Session{Routed: true}, false, false},
		{"at the limit", rewound, keepLimit, onOldKey, false, false},
		{"a second Rewind does not extend the limit", again, keepLimit, onOldKey, false, false},
		{"a further setback does not extend the limit", rewound.Rewind(start.Add(-2*keepLimit), generate), -keepLimit, onOldKey, false, false},
		{"a rotation was requested", requested, 0, onOldKey, false, false},
		{"a rotation was running", rotating.Rewind(start, generate), 0, onOldKey, false, false},
		{"the old key is gone", finished, idleTime, onOldKey, false, false},
	} {
		isUp := func(overlay.NodeID) bool { return tt.isUp }
		if got := tt.keys.WaitsForPeer(start.Add(tt.after), map[overlay.NodeID]Session{"b": tt.session}, isUp); got != tt.want {
			t.Errorf("%s: WaitsForPeer() = %v", tt.name, got)
		}
	}
}
