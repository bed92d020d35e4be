package nft

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ChangeResolved changes the addresses that DNS names have opened under the policy of a namespace.
// The error wraps fs.ErrNotExist if the policy is not installed.
func (t *Tables) ChangeResolved(ns datapath.NS, changes []datapath.ResolvedChange) error {
	c, err := t.openAt(ns)
	if err != nil {
		return err
	}
	defer c.Close()
	defer t.ownPorts.remember(c.id)

	const perTransaction = 64 // if all are rejected, the errors must fit into the socket's buffer
	for part := range slices.Chunk(changes, perTransaction) {
		var all []*netlink.Message
		for _, change := range part {
			// Deleting a missing element fails, so each is added first. Before Linux 6.12, adding an
			// existing element does not restart its timeout.
			add := resolvedMessage(unix.NFT_MSG_NEWSETELEM, change.ResolvedKey, max(change.Timeout, time.Second))
			all = append(all, add)
			if change.Renew || change.Timeout == 0 {
				all = append(all, resolvedMessage(unix.NFT_MSG_DELSETELEM, change.ResolvedKey, 0))
			}
			if change.Renew && change.Timeout != 0 {
				all = append(all, add)
			}
		}
		if err := c.transact(all...); err != nil {
			return fmt.Errorf("failed to update the resolved addresses in %s: %w", ns, err)
		}
	}
	return nil
}

func resolvedMessage(typ uint16, k datapath.ResolvedKey, timeout time.Duration) *netlink.Message {
	set := datapath.PolicyResolved4
	if k.Addr.Is6() {
		set = datapath.PolicyResolved6
	}
	key := binary.NativeEndian.AppendUint32(slices.Concat(k.Client[:], []byte{0, 0}, k.Addr.AsSlice()), k.Name)
	return policyRoutedTable.elementsMessage(typ, set, []setElement{{key: key, timeout: timeout}})
}
