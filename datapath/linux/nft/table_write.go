package nft

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// install makes the kernel have t, or no such table if t has no chains. It is for tables in namespaces
// that other programs use too, and that the reconciler does not maintain.
func (c *Conn) install(t *table) (changed bool, err error) {
	if err := t.encode(); err != nil {
		return false, err
	}
	prev, err := c.readTable(t.tableID)
	if err != nil {
		return false, err
	}
	if prev.foreign {
		return false, foreignError(t.tableID)
	}
	err = c.write(t, prev)
	prev.copied = false // the same rules were in effect, so their flows are still right
	return !t.equal(prev), err
}

// remove deletes a table if it exists. It fails if the table is not heddle's.
func (c *Conn) remove(id tableID) error {
	_, err := c.install(newTable(id))
	return err
}

// isInstalled reports whether install would change nothing.
func (c *Conn) isInstalled(t *table) (bool, error) {
	if err := t.encode(); err != nil {
		return false, err
	}
	installed, err := c.readTable(t.tableID)
	return err == nil && t.equal(installed), err
}

// write turns the table prev, which was just read, into the encoded table t, in one transaction.
func (c *Conn) write(t, prev *table) error {
	if t.equal(prev) {
		return nil
	}

	if len(t.chains) > 0 && prev.exists && !prev.dormant {
		// This can fail if another process has added something that heddle does not know.
		if err := c.transact(t.update(prev)...); err == nil || c.wasNotSent(err) {
			return t.writeError(err)
		}
	}

	err := c.transact(t.replacement(prev)...)
	if prev.exists && errors.Is(err, unix.ENOENT) && c.isMissing(t.tableID) { // it has been deleted since it was read
		deleted := *prev
		deleted.exists = false
		err = c.transact(t.replacement(&deleted)...)
	}
	return t.writeError(err)
}

// isMissing is false if the lookup fails.
func (c *Conn) isMissing(id tableID) bool {
	attrs, err := c.lookUp(id.message(unix.NFT_MSG_GETTABLE, 0))
	return err == nil && attrs == nil
}

// wasNotSent reports whether a transaction failed before the kernel saw any of it.
func (c *Conn) wasNotSent(err error) bool { return isTooLarge(err) && !c.inParts }

func (id tableID) writeError(err error) error {
	if err == nil {
		return nil
	}
	return explainUnsupported(fmt.Errorf("failed to write table %s: %w", id.name, err))
}

func foreignError(id tableID) error {
	return datapath.Errorf(datapath.Foreign,
		"nftables table `%s` was not created by heddle; rename it, or remove it with `nft delete table %[1]s`", id)
}

// isUnsupported reports whether an error means that the kernel lacks a part of nftables.
func isUnsupported(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EPROTONOSUPPORT) || errors.Is(err, unix.EAFNOSUPPORT)
}

func explainUnsupported(err error) error {
	if isUnsupported(err) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel lacks nftables support for the inet family or notrack: %w; load the modules nf_tables, nft_ct and nf_conntrack", err)
	}
	return err
}

// ignoreNotFound returns nil if err is ENOENT.
func ignoreNotFound(err error) error {
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}
