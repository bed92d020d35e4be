package raftnode

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/heddle-net/heddle/overlay/disk"
)

// Rewrite copies a log on which a write has failed, so that it can be opened again.
func Rewrite(dir string) error { return disk.Rewrite(filepath.Join(dir, logFile)) }

// checkStorage cleans up after an interrupted snapshot, then verifies the log and snapshots.
func (n *Node) checkStorage() error {
	if err := dropUnfinishedSnapshots(filepath.Join(n.Dir, snapshotDir)); err != nil {
		return err
	}

	logs := n.store.store
	err := verifyLog(logs, n.snaps, n.Self)
	if errors.Is(err, raft.ErrLogNotFound) && dropCoveredEntries(logs, n.snaps) == nil {
		err = verifyLog(logs, n.snaps, n.Self)
	}
	return err
}

// dropUnfinishedSnapshots removes snapshots that were being written or deleted when the manager
// stopped.
func dropUnfinishedSnapshots(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		_, statErr := os.Stat(filepath.Join(path, "meta.json"))
		if strings.HasSuffix(path, ".tmp") || errors.Is(statErr, fs.ErrNotExist) {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}

// dropCoveredEntries removes log entries that the newest snapshot covers. The library keeps some
// for slow followers. If the snapshot came from the leader or a recovery was interrupted, there is
// a gap between those entries and the ones after the snapshot.
func dropCoveredEntries(logs store, snaps raft.SnapshotStore) error {
	newest, _, err := newestReadableSnapshot(snaps)
	if newest == nil {
		return err
	}

	first, err := logs.FirstIndex()
	if err != nil || first == 0 || first > newest.Index {
		return err
	}
	return logs.DeleteRange(first, newest.Index)
}
