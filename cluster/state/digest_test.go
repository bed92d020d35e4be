package state

import (
	"bytes"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

// States with the same history have the same digest, even if one was restored from a snapshot. Once
// they diverge, their digests stay different.
func TestDigest(t *testing.T) {
	w := newHarness(t)
	old := initCmd()
	old.Level = digestLevel - 1
	w.do(old, CreateToken{token("t", overlay.Worker)}, join("w1", "t"))
	if _, d := w.s.DigestAt(w.index); d != "" {
		t.Errorf("digest below digestLevel = %s, want none", d)
	}
	w.do(SetLevel{digestLevel}, network4("net", "10.1.0.0/24"))
	fork := w.index
	other := &harness{tb: t, s: New(), index: fork}
	if err := other.s.Restore(bytes.NewReader(snapshot(t, w.s))); err != nil {
		t.Fatal(err)
	}
	same := func() bool {
		t.Helper()
		at, a := w.s.DigestAt(w.index)
		_, b := other.s.DigestAt(at)
		if a == "" || b == "" {
			t.Errorf("at entry %d the digests are %q and %q", at, a, b)
		}
		return a == b
	}
	grant := GrantLease{Network: netID("net"), Node: nid("w1"), Want: 1}
	w.do(grant)
	other.do(grant)
	if !same() {
		t.Error("the same entries give different digests")
	}
	w.do(network4("a"))
	other.do(network4("b"))
	w.do(grant)
	other.do(grant)
	if same() {
		t.Error("different entries give the same digest")
	}
	if at, d := other.s.DigestAt(fork); at != fork || d == "" {
		t.Errorf("digest at the fork, entry %d = %q", at, d)
	}
	if _, d := other.s.DigestAt(fork - 1); d != "" {
		t.Error("got a digest for an entry before the snapshot")
	}
	if at, d := w.s.DigestAt(w.index + 9); at != w.index || d != w.s.StateFor(nid("w1")).Digest {
		t.Errorf("digest for a future entry = %q at %d", d, at)
	}
}
