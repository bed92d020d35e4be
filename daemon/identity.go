//go:build linux

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay/disk"
)

// identity returns this node's ID and key, generating them on first use.
func (c *core) identity() (pki.Identity, error) {
	id, err := c.loadIdentity()
	if !errors.Is(err, fs.ErrNotExist) {
		return id, err
	}

	if id, err = pki.NewIdentity(); err != nil {
		return id, err
	}
	return id, c.saveIdentity(id)
}

// saveIdentity writes the identity file, and a copy to the store in case the file is corrupted.
func (c *core) saveIdentity(id pki.Identity) error {
	lock, _ := c.diskLock.get()
	id = id.Under(lock)
	if err := id.Save(c.identityFile()); err != nil {
		return err
	}
	c.copyIdentity(id)
	return nil
}

// copyIdentity writes the copy of the identity to the store. A failure is only logged.
func (c *core) copyIdentity(id pki.Identity) {
	lock, _ := c.diskLock.get()
	encoded, err := json.Marshal(id.Under(lock))
	if err == nil {
		err = c.store.SaveIdentity(encoded)
	}
	if err != nil {
		c.log.Warn("failed to save a copy of the node identity", "err", err)
	}
}

// loadIdentity reads the identity file. If the file is corrupt, missing or from another node, it is
// restored from the store. The error is fs.ErrNotExist if the node has no identity yet.
func (c *core) loadIdentity() (pki.Identity, error) {
	path := c.identityFile()
	id, err := pki.LoadIdentity(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, disk.ErrCorrupt) {
		return id, err
	}

	backup, haveBackup := c.loadIdentityCopy()
	if err == nil {
		isStale := haveBackup && (id.Node != backup.Node || backup.Issued().After(id.Issued()))
		if !isStale {
			if !haveBackup || !backup.Equal(id) {
				c.copyIdentity(id)
			}
			return id, nil
		}
		err = fmt.Errorf("%s: %w: it belongs to another node or is older than the copy in node.db (node %s)",
			path, disk.ErrCorrupt, id.Node.Short())
	}

	if errors.Is(err, disk.ErrCorrupt) {
		quarantined, moveErr := disk.Quarantine(path, time.Now())
		c.log.Error("identity file is corrupt and was quarantined",
			"err", err, "quarantined", quarantined, "has-copy", haveBackup)
		if moveErr != nil && !disk.IsReadOnly(moveErr) {
			return id, errors.Join(err, moveErr)
		}
	}
	if !haveBackup {
		return id, fs.ErrNotExist
	}

	if errors.Is(err, fs.ErrNotExist) {
		c.log.Error("the identity file is missing; restoring it from node.db", "file", path)
		_ = disk.NoteMissing(path, time.Now()) // if the disk is not writable, the next error reports it
	}
	if err := backup.Save(path); err != nil {
		c.log.Error("failed to restore the identity file; using the copy in node.db", "err", err)
	}
	return backup, nil
}

// loadIdentityCopy returns the identity in the store, if it has a valid one.
func (c *core) loadIdentityCopy() (id pki.Identity, ok bool) {
	encoded, err := c.store.LoadIdentity()
	if err != nil || encoded == nil {
		return id, false
	}
	id, err = pki.ParseIdentity(encoded)
	return id, err == nil
}
