package store

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/autolock"
	"github.com/heddle-net/heddle/overlay/plan/tunnel"
)

// An encrypted store is readable only with its key, including data written before encryption.
func TestLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node.db")
	secret := []byte("a gossip key, which is a secret.")
	f := &overlay.ClusterState{V: 1, Revision: 7, GossipKeys: [][]byte{secret}}
	open := func() *Store {
		t.Helper()
		s, err := Open(path, "")
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	s := open()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	plain := []byte("YSBnb3NzaXAga2V5LCB3aGljaCBpcyBhIHNlY3JldC4=") // base64 of it
	hasPlaintext := func() bool {
		t.Helper()
		must(s.Close()) // brings the backup copy up to date
		found := false
		files, _ := filepath.Glob(path + "*")
		for _, file := range files {
			b, err := os.ReadFile(file)
			must(err)
			found = found || bytes.Contains(b, plain)
		}
		s = open()
		return found
	}
	for range 3 {
		must(s.SaveClusterState(f))
		must(s.SaveTunnelKeys(tunnel.Keys{}))
	}
	if !hasPlaintext() {
		t.Fatal("the test cannot find the unencrypted secret")
	}
	lock := autolock.New()
	must(s.SetLock(lock))
	if hasPlaintext() {
		t.Error("the secret can be read")
	}
	if _, err := s.LoadClusterState(); err == nil {
		t.Error("the cluster state can be read without the key")
	}
	must(s.SetLock(lock))
	got, err := s.LoadClusterState()
	must(err)
	if got.Revision != 7 || !bytes.Equal(got.GossipKeys[0], secret) {
		t.Errorf("the cluster state is %+v", got)
	}
	must(s.SaveClusterState(f))
	if hasPlaintext() {
		t.Error("a secret written after encryption can be read")
	}
	if s.Replaced != nil {
		t.Error(s.Replaced)
	}
	must(s.Close())
}
