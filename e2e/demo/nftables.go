//go:build linux

package main

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"
)

// createChain creates an nftables table with a base chain, which also loads the modules. Older kernels accept a
// table of any family, and refuse only the chain. The demo cannot rely on the nft command.
func createChain(family byte) error {
	s, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return err
	}
	defer unix.Close(s)

	const nftables = unix.NFNL_SUBSYS_NFTABLES << 8
	name, zero := []byte("try\x00"), make([]byte, 4)
	hook := slices.Concat(attribute(unix.NFTA_HOOK_HOOKNUM, zero), attribute(unix.NFTA_HOOK_PRIORITY, zero))
	batch := slices.Concat(
		message(unix.NFNL_MSG_BATCH_BEGIN, 0, unix.AF_UNSPEC),
		message(nftables|unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE, family, attribute(unix.NFTA_TABLE_NAME, name)),
		message(nftables|unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE|unix.NLM_F_ACK, family,
			attribute(unix.NFTA_CHAIN_TABLE, name), attribute(unix.NFTA_CHAIN_NAME, name), attribute(unix.NFTA_CHAIN_HOOK|unix.NLA_F_NESTED, hook)),
		message(unix.NFNL_MSG_BATCH_END, 0, unix.AF_UNSPEC))
	if err := unix.Sendto(s, batch, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return err
	}

	// The kernel has already queued the first error, or else the acknowledgment.
	reply := make([]byte, 4096)
	if _, _, err := unix.Recvfrom(s, reply, unix.MSG_DONTWAIT); err != nil {
		return err
	}
	if code := -int32(binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:])); code != 0 {
		return unix.Errno(code)
	}
	return nil
}

// message returns a struct nlmsghdr and a struct nfgenmsg, followed by attributes.
func message(kind, flags uint16, family byte, attributes ...[]byte) []byte {
	payload := slices.Concat([]byte{family, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES}, slices.Concat(attributes...))
	header := unix.NlMsghdr{Len: uint32(unix.SizeofNlMsghdr + len(payload)), Type: kind, Flags: unix.NLM_F_REQUEST | flags}
	encoded, _ := binary.Append(nil, binary.NativeEndian, header) // its size is fixed
	return append(encoded, payload...)
}

// attribute returns a struct nlattr and its value, whose length must be a multiple of 4.
func attribute(kind uint16, value []byte) []byte {
	encoded := binary.NativeEndian.AppendUint16(nil, uint16(unix.SizeofNlAttr+len(value)))
	return append(binary.NativeEndian.AppendUint16(encoded, kind), value...)
}
