//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// preflight tests the kernel features that heddle needs on a temporary host. Its error has one line for
// each that is missing, or is errNoNamespaces.
func preflight(ctx context.Context, dir string) error {
	l, err := lab.New(ctx, "preflight", lab.Config{Dir: dir})
	if errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("%w (%w)", errNoNamespaces, err)
	}
	if err != nil {
		return err
	}
	defer l.Close()
	var missing []error
	for _, try := range []struct {
		what string
		args []string
	}{
		{"vxlan", []string{"type", "vxlan", "id", "1", "dstport", "4789", "nolearning"}},
		{"bridge", []string{"type", "bridge"}},
		{"veth", []string{"type", "veth", "peer", "name", "try1"}},
	} {
		if err := l.Host(1).Run(
			ctx, append([]string{"ip", "link", "add", "try0"}, try.args...)...,
		); err != nil {
			missing = append(missing,
				fmt.Errorf("cannot create a %s device; load or build the kernel module %s (%w)",
					try.what, try.what, err))
			continue
		}
		if err := l.Host(1).Run(ctx, "ip", "link", "del", "try0"); err != nil {
			missing = append(missing, err)
		}
	}
	if err := lab.InNetNS(l.Host(1).Path("/proc/1/ns/net"), checkNFTables); err != nil {
		missing = append(missing,
			fmt.Errorf("nftables is not available; load or build the kernel module nf_tables (%w)", err))
	}
	return errors.Join(missing...)
}

// checkNFTables requests the nf_tables generation ID, which also loads the module.
func checkNFTables() error {
	s, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return err
	}
	defer unix.Close(s)
	const getGen = unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_GETGEN
	msg := make([]byte, 20) // struct nlmsghdr and struct nfgenmsg (RFC 3549)
	binary.NativeEndian.PutUint32(msg[0:], uint32(len(msg)))
	binary.NativeEndian.PutUint16(msg[4:], getGen)
	binary.NativeEndian.PutUint16(msg[6:], unix.NLM_F_REQUEST)
	if err := unix.Sendto(s, msg, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return err
	}
	_ = unix.SetsockoptTimeval(s, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 2})
	buf := make([]byte, 4096)
	n, _, err := unix.Recvfrom(s, buf, 0)
	if err != nil {
		return err
	}
	if n >= 20 && binary.NativeEndian.Uint16(buf[4:]) == unix.NLMSG_ERROR {
		return unix.Errno(-int32(binary.NativeEndian.Uint32(buf[16:])))
	}
	return nil
}
