// Package hostinfo reads what a host has besides heddle's own objects: its addresses and routes,
// the programs that listen, the firewalls of others, and what its kernel can do. It changes
// nothing.
package hostinfo

import (
	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Host reads what the host has. Any goroutine may call its methods.
type Host struct {
	places    netns.Places
	tables    *nft.Tables
	wireguard []string // the command that carries packets of WireGuard devices
}

// New prepares access by the tables' connections.
func New(places netns.Places, tables *nft.Tables, wireguard []string) *Host {
	return &Host{places, tables, wireguard}
}

// open opens a namespace by a socket of its own.
func (h *Host) open(ns datapath.NS) (*rtnl.Conn, error) {
	return rtnl.Open(h.places.Path(ns), ns.Inode)
}
