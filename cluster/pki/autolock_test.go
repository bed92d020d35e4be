package pki

import (
	"bytes"
	"encoding/json"
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
)

func TestLockedIdentityRoundTrip(t *testing.T) {
	id := newCluster(t, "c1").node(overlay.Manager, 1, now).Identity()
	lock, key := autolock.New(), autolock.NewKey()
	of := func(key autolock.Key) DiskLock { return DiskLock{lock, key, 7} }
	path := filepath.Join(t.TempDir(), "identity.json")
	roundTrip := func(id Identity) Identity {
		t.Helper()
		if err := id.Save(path); err != nil {
			t.Fatal(err)
		}
		got, err := LoadIdentity(path)
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	for name, key := range map[string]autolock.Key{"locked": key, "open": nil} {
		got := roundTrip(id.Under(of(key)))
		if !got.Member() || got.Node != id.Node || got.Cluster != id.Cluster || got.Locked() != (key != nil) {
			t.Errorf("%s: loaded identity = %+v", name, got)
		}
		back, same, err := got.Unlock(key)
		if err != nil || !back.Equal(id) || same.Lock.Name() != lock.Name() || same.Revision != 7 || !bytes.Equal(same.Key, key) {
			t.Errorf("%s: %v %v", name, back, err)
		}
	}
	sealed := id.Under(of(key))
	secret, _ := json.Marshal(id.Key)
	if b, _ := json.Marshal(sealed); bytes.Contains(b, secret[1:len(secret)-1]) {
		t.Error("the sealed identity contains the key in plaintext")
	}
	if _, _, err := sealed.Unlock(autolock.NewKey()); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("another unlock key: %v", err)
	}
	if again := sealed.Under(of(key)); !again.Equal(sealed) {
		t.Error("sealing a sealed identity changed it")
	}
	if same, none, err := id.Unlock(nil); err != nil || none.Lock != nil || !same.Equal(id) {
		t.Errorf("without a lock: %v %v", none, err)
	}
}
