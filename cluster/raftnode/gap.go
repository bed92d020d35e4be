package raftnode

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/internal/disk"
)

// Rewrite has the next Open go on with a log on which a write has failed.
func Rewrite(dir string) error { return disk.Rewrite(filepath.Join(dir, logFile)) }

// whole says why this manager can't go on with its log and snapshots, or nil.
func (n *Node) whole() error {
	if err := dropUnfinished(filepath.Join(n.Dir, "snapshots")); err != nil {
		return err
	}
	s := n.store.store
	err := sound(s, n.snaps, n.Self)
	if errors.Is(err, raft.ErrLogNotFound) && dropReplaced(s, n.snaps) == nil {
		err = sound(s, n.snaps, n.Self)
	}
	return err
}

// dropUnfinished removes the snapshots that were being written or removed when a manager ended.
func dropUnfinished(dir string) error {
	all, err := os.ReadDir(dir)
	for _, s := range all {
		path := filepath.Join(dir, s.Name())
		_, e := os.Stat(filepath.Join(path, "meta.json"))
		if strings.HasSuffix(path, ".tmp") || errors.Is(e, fs.ErrNotExist) {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}

// dropReplaced removes the entries that the newest snapshot has, too. The library keeps some for
// slow followers. Where the snapshot came from the leader, or a recovery ended half-way, the log
// does not go on behind them, but behind the snapshot.
func dropReplaced(s store, snaps raft.SnapshotStore) error {
	all, err := snaps.List()
	if err != nil {
		return err
	}
	for _, m := range all {
		_, r, err := snaps.Open(m.ID) // checks its sum
		if err != nil {
			continue
		}
		r.Close()
		first, err := s.FirstIndex()
		if err != nil || first == 0 || first > m.Index {
			return err
		}
		return s.DeleteRange(first, m.Index)
	}
	return nil
}
