// Package hostinfo inspects the host: its addresses, routes, listening sockets, third-party
// firewall rules and kernel features. It also sends and captures test packets. It does not change
// the host's configuration.
package hostinfo

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Host inspects a host. It is safe for concurrent use.
type Host struct {
	resolver  netns.Resolver
	tables    *nft.Tables
	wireguard []string // command that runs a userspace WireGuard device
}

// New returns a Host. It uses tables to recognize heddle's own changes to nftables.
func New(resolver netns.Resolver, tables *nft.Tables, wireguard []string) *Host {
	return &Host{resolver: resolver, tables: tables, wireguard: wireguard}
}

// open returns a new connection to a namespace, so that concurrent callers do not share one.
func (h *Host) open(ns datapath.NS) (*rtnl.Conn, error) {
	return rtnl.Open(h.resolver.Path(ns), ns.Inode)
}
