//go:build linux

package daemon

import (
	"bytes"
	"os"
	"testing"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/disk/disktest"
)

func TestNodeRecordsAreSavedAfterFailure(t *testing.T) {
	files := newNodeFiles(t)
	_, id, record := rotatedCluster(t)
	nodes := map[overlay.NodeID]overlay.SignedNode{id: record(1)}
	m := &member{}
	k := &peerKeeper{m: m}

	m.core, _, _ = files.open(t)
	m.core.store.Close()
	if err := k.save(nodes, 1); err == nil || k.savedVersion != 0 {
		t.Fatalf("with a closed store, got %v and the saved version %d", err, k.savedVersion)
	}

	m.core, _, _ = files.open(t)
	defer m.core.store.Close()
	if err := k.save(nodes, 1); err != nil {
		t.Fatal(err)
	}
	if saved, err := m.core.store.LoadNodes(); err != nil || len(saved) != 1 {
		t.Errorf("got %d saved records and %v, want one", len(saved), err)
	}
}

func TestUnlockKeyIsAppliedAfterFailure(t *testing.T) {
	files := newNodeFiles(t)
	c, id, _ := files.open(t)
	defer c.store.Close()
	useKey := func(b byte) error { return c.lockDisk(id, pki.DiskLock{Key: bytes.Repeat([]byte{b}, 32)}, nil) }
	if err := useKey(1); err != nil {
		t.Fatal(err)
	}
	before := disktest.Read(t, c.identityFile())

	c.cfg.DataDir = os.DevNull
	if err := useKey(2); err == nil {
		t.Fatal("the identity was saved without a directory")
	}

	c.cfg.DataDir = files.dir
	if err := useKey(2); err != nil {
		t.Fatal(err)
	}
	if bytes.Equal(before, disktest.Read(t, c.identityFile())) {
		t.Error("the identity is still locked with the previous key")
	}
}
