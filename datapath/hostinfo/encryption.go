package hostinfo

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

// The implementations of WireGuard.
const (
	kernelWireGuard    = "kernel"
	userspaceWireGuard = "wireguard-go"
)

// Encryption returns the WireGuard implementation that this host can use, "kernel" or
// "wireguard-go", or an error that says what is missing. It tests them in a temporary namespace.
func (*Host) Encryption() (kind string, err error) {
	err = netns.Temporary(func() error {
		kind = kernelWireGuard
		if err := rtnl.TryLink(datapath.WireGuard); !errors.Is(err, unix.EOPNOTSUPP) {
			return err
		}

		kind = userspaceWireGuard
		tun, err := wireguard.TUN("t-wg")
		if err != nil {
			return err
		}
		return tun.Close()
	})
	if err != nil {
		return "", err
	}
	return kind, nil
}
