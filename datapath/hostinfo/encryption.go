package hostinfo

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/wireguard"
)

const (
	viaKernel  = "kernel"
	viaProcess = "wireguard-go"
)

// Encryption returns the WireGuard implementation that this host can use, "kernel" or
// "wireguard-go", or an error that says what is missing. It tests them in a temporary namespace.
func (*Host) Encryption() (kind string, err error) {
	err = netns.Temporary(func() error {
		kind = viaKernel
		if err = rtnl.TryLink(datapath.WireGuard); !errors.Is(err, unix.EOPNOTSUPP) {
			return err
		}
		kind = viaProcess
		f, err := wireguard.TUN("t-wg")
		if err != nil {
			return err
		}
		return f.Close()
	})
	if err != nil {
		kind = ""
	}
	return kind, err
}
