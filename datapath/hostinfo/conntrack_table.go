package hostinfo

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ConntrackTable describes connection tracking in one namespace.
type ConntrackTable struct {
	Entries int
	Limit   int // the same in all namespaces; 0 means none
	// InsertFailed counts the packets that were dropped because another connection had the same addresses and
	// ports. That is how NAT fails when it finds no free source port.
	InsertFailed uint64
}

// ConntrackTable returns the usage of a namespace's table. It fails if conntrack is not loaded.
func (h *Host) ConntrackTable(ns datapath.NS) (t ConntrackTable, err error) {
	err = h.resolver.Visit(ns, func() (err error) {
		if t.Entries, t.Limit, err = conntrack.Usage(); err != nil {
			return err
		}
		t.InsertFailed, err = countFailedInserts()
		return err
	})
	if err != nil {
		return t, fmt.Errorf("failed to read the conntrack statistics of %s: %w", ns, err)
	}
	return t, nil
}

// countFailedInserts uses netlink, because Ubuntu's kernels lack /proc/net/stat/nf_conntrack.
func countFailedInserts() (sum uint64, err error) {
	const statsByCPU, insertFailed = 4, 9 // IPCTNL_MSG_CT_GET_STATS_CPU, CTA_STATS_INSERT_FAILED

	c, err := netlink.Dial(unix.NETLINK_NETFILTER)
	if err != nil {
		return 0, err
	}
	defer c.Close()

	request := netlink.Request(unix.NFNL_SUBSYS_CTNETLINK<<8|statsByCPU, 0, netlink.Netfilter(unix.AF_UNSPEC, 0))
	err = c.Dump(request, func() { sum = 0 }, func(m []byte) {
		if len(m) > netlink.NetfilterSize {
			sum += uint64(netlink.BE32(netlink.Attribute(m[netlink.NetfilterSize:], insertFailed)))
		}
	})
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINVAL) { // without nf_conntrack_netlink
		return 0, nil
	}
	return sum, err
}
