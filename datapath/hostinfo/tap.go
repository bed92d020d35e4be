package hostinfo

import (
	"fmt"
	"os"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

// ListenAtTap opens a socket that receives those frames from a virtual machine that pass filter,
// and sends frames only to that machine. Reads fail once the tap is down or deleted. The error
// wraps os.ErrNotExist if the owner has no such tap that is up.
func (h *Host) ListenAtTap(
	name string, owner datapath.Owner, filter sockfilter.Program,
) (*os.File, error) {
	host, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer host.Close()

	tap, err := host.LinkByName(name)
	if rtnl.IgnoreNotFound(err) == nil && (tap.Owner() != owner || !tap.Up) {
		err = os.ErrNotExist
	}
	if err != nil {
		return nil, fmt.Errorf("failed to listen on tap %s: %w", name, err)
	}
	return listenAt(h.resolver, datapath.ListenPoint{Link: name}, afpacket.Config{Filter: filter})
}
