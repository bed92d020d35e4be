package kernel

import (
	"context"
	"fmt"
	"path/filepath"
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
	c, err := rtnl.Open(k.resolver.Path(ns), ns.Inode)
	if err != nil {
		return false, err
	}
	defer c.Close()

	links, err := c.Links()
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
	err = netns.Visit(c.File, func() error {
		for _, s := range settings {
			value, err := sysctl.Read(s) // missing if the family is disabled
			forwards = forwards || err == nil && value != "0"
		}
		return nil
	})
	return forwards, err
}

// WatchForwarding calls changed when the result of Forwards may have changed for a namespace that
// OpenBalancer has opened, until ctx ends. If lost is set, notifications were lost and ns has no
// meaning.
func (k *Kernel) WatchForwarding(
	ctx context.Context, changed func(ns datapath.NS, lost bool),
) error {
	s, err := k.listenInAllNamespaces(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK,
		unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF)
	if err != nil {
		return fmt.Errorf("failed to watch forwarding settings: %w", err)
	}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	defer s.Close()

	lost := func() { changed(datapath.NS{}, true) }
	lost() // changes from before the socket was open
	err = netlink.Receive(s, func(_ []syscall.NetlinkMessage, oob []byte) {
		if ns, known := k.originOf(oob); known {
			changed(ns, false)
		}
	}, lost)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return fmt.Errorf("failed to watch forwarding settings: %w", err)
}
