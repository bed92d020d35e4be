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
		for _, e := range part {
			// Deleting a missing element fails, so each is added first. Before Linux 6.12, adding an
			// existing element does not restart its timeout.
			add := resolvedMessage(unix.NFT_MSG_NEWSETELEM, e.ResolvedKey, max(e.Timeout, time.Second))
			all = append(all, add)
			if e.Renew || e.Timeout == 0 {
				all = append(all, resolvedMessage(unix.NFT_MSG_DELSETELEM, e.ResolvedKey, 0))
			}
			if e.Renew && e.Timeout != 0 {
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
	return table{name: datapath.PolicyRoutedTable}.timedElementMessage(typ, set, key, timeout)
}

// timedElementMessage returns the message that adds or deletes an element that expires.
func (t table) timedElementMessage(typ uint16, set string, key []byte, timeout time.Duration) *netlink.Message {
	m := t.message(typ, unix.NLM_F_CREATE).Str(unix.NFTA_SET_ELEM_LIST_SET, set)
	return m.Nest(unix.NFTA_SET_ELEM_LIST_ELEMENTS|unix.NLA_F_NESTED, func() {
		m.Nest(unix.NFTA_LIST_ELEM|unix.NLA_F_NESTED, func() {
			addElement(m, setElement{key: key})
			if timeout > 0 {
				m.Bytes(unix.NFTA_SET_ELEM_TIMEOUT, binary.BigEndian.AppendUint64(nil, uint64(timeout.Milliseconds())))
			}
		})
	})
}
