package hostinfo

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// ListenAtTap opens a socket that reads the frames of a virtual machine which a filter picks, and
// writes frames to that machine alone. Reading fails once the tap is down or gone. The error wraps
// os.ErrNotExist while the owner has no such tap that is up.
func (h *Host) ListenAtTap(
	name string, owner datapath.Owner, filter []unix.SockFilter,
) (*os.File, error) {
	host, err := rtnl.Open(h.places.Path(datapath.NS{}), 0)
	if err != nil {
		return nil, err
	}
	defer host.Close()
	tap, err := host.LinkByName(name)
	if rtnl.Gone(err) == nil && (tap.Owner() != owner || !tap.Up) {
		err = os.ErrNotExist
	}
	if err != nil {
		return nil, fmt.Errorf("listen at tap %s: %w", name, err)
	}
	return listenAt(h.places, datapath.ListenPoint{Link: name}, filter)
}
