package sockdiag

import (
	"errors"
	"sync"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// CheckClose returns an error if the kernel does not support CloseConnections.
func (Sockets) CheckClose() error {
	if err := tryClose(); errors.Is(err, unix.EOPNOTSUPP) {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot close the connections to a removed backend: %w; it needs CONFIG_INET_DIAG_DESTROY", err)
	}
	return nil
}

// tryClose closes a socket in a namespace that has none. A kernel that supports it reports ENOENT.
var tryClose = sync.OnceValue(func() error {
	return netns.Temporary(func() error {
		c, err := rawnl.Dial(unix.NETLINK_SOCK_DIAG)
		if err != nil {
			return err
		}
		defer c.Close()

		const statesSize = 4
		request := append([]byte{unix.AF_INET, unix.IPPROTO_TCP, 0, 0}, make([]byte, statesSize+inetDiagIDSize)...)
		return c.Do(rawnl.Request(nl.SOCK_DESTROY, 0, request))
	})
})
