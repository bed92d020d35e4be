package rtnl

import (
	"encoding/binary"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Traffic is what each link of the namespace has carried, by its name.
func (h *Conn) Traffic() (map[string]datapath.LinkTraffic, error) {
	all := map[string]datapath.LinkTraffic{}
	err := h.Dump(netlink.Request(unix.RTM_GETLINK, 0, ifinfo(0, 0, 0)), func() { clear(all) },
		func(b []byte) {
			if len(b) < unix.SizeofIfInfomsg {
				return
			}
			name, seen := "", datapath.LinkTraffic{}
			for t, v := range netlink.Attributes(b[unix.SizeofIfInfomsg:]) {
				switch t {
				case unix.IFLA_IFNAME:
					name = netlink.Text(v)
				case unix.IFLA_STATS64:
					seen = parseTraffic(v)
				}
			}
			all[name] = seen
		})
	if err != nil {
		return nil, fmt.Errorf("read what links have carried: %w", err)
	}
	return all, nil
}

// parseTraffic reads the beginning of struct rtnl_link_stats64 (linux/if_link.h).
func parseTraffic(b []byte) (t datapath.LinkTraffic) {
	const fields = 8
	if len(b) < 8*fields {
		return t
	}
	at := func(i int) uint64 { return binary.NativeEndian.Uint64(b[8*i:]) }
	return datapath.LinkTraffic{
		ReceivedPackets: at(0), SentPackets: at(1), ReceivedBytes: at(2), SentBytes: at(3),
		Dropped: at(6) + at(7),
	}
}
