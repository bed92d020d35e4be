package kernel

import (
	"net/netip"
	"os"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// SetEndpoints changes the endpoints of a WireGuard device's peers, outside the reconciler; see
// datapath.WGPeer.Roams. choose returns a peer's new endpoint, or the zero value to keep it.
func (k *Kernel) SetEndpoints(
	ns datapath.NS, link string, choose func(datapath.WGPeer) netip.AddrPort,
) error {
	conn, err := rtnl.Open(k.resolver.Path(ns), ns.Inode)
	if err != nil {
		return err
	}
	defer conn.Close()

	client, err := conn.WireGuard(k.wireGuardCommand)
	if err != nil {
		return err
	}
	return client.SetEndpoints(link, choose)
}

// OpenNamespace opens a namespace, so that the caller can create sockets in it.
func (k *Kernel) OpenNamespace(ns datapath.NS) (*os.File, error) { return k.resolver.Open(ns) }
