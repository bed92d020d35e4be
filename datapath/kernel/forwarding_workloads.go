package kernel

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Forwards reports whether a namespace can route packets of other namespaces or machines: it has
// two interfaces that are up, besides loopback, and forwarding is enabled. The setting is not
// enough, because a new namespace inherits it from the host. It is safe for concurrent use.
func (k *Kernel) Forwards(ns datapath.NS) (forwards bool, err error) {
	conn, err := rtnl.Open(k.resolver.Path(ns), ns.Inode)
	if err != nil {
		return false, err
	}
	defer conn.Close()

	links, err := conn.Links()
	if err != nil {
		return false, fmt.Errorf("failed to list the interfaces in %s: %w", ns, err)
	}

	const loopbackIndex = 1
	var up []string
	for _, l := range links {
		if l.Up && l.Index != loopbackIndex {
			up = append(up, l.Name)
		}
	}
	if len(up) < 2 {
		return false, nil
	}

	settings := []string{"net/ipv6/conf/all/forwarding"}
	for _, name := range up {
		settings = append(settings, filepath.Join("net/ipv4/conf", name, "forwarding"))
	}
	err = netns.Visit(conn.File, func() error {
		forwards = slices.ContainsFunc(settings, isEnabled)
		return nil
	})
	return forwards, err
}

// isEnabled reports whether a sysctl is not 0. It is missing if its address family is disabled.
func isEnabled(path string) bool {
	value, err := sysctl.Read(path)
	return err == nil && value != "0"
}

// WatchForwarding calls changed when the result of Forwards may have changed for a namespace that
// OpenBalancer has opened, until ctx ends. If lost is set, notifications were lost and ns has no
// meaning.
func (k *Kernel) WatchForwarding(
	ctx context.Context, changed func(ns datapath.NS, lost bool),
) error {
	socket, err := k.listenInAllNamespaces(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK,
		unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF)
	if err != nil {
		return fmt.Errorf("failed to watch forwarding settings: %w", err)
	}
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	defer socket.Close()

	onLoss := func() { changed(datapath.NS{}, true) }
	onMessages := func(_ []syscall.NetlinkMessage, oob []byte) {
		if ns, ok := k.originOf(oob); ok {
			changed(ns, false)
		}
	}

	onLoss() // changes from before the socket was open
	err = netlink.Receive(socket, onMessages, onLoss)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return fmt.Errorf("failed to watch forwarding settings: %w", err)
}
