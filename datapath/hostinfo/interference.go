package hostinfo

import (
	"context"
	"os"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
)

// InterferingProcess is a process on this host that deletes heddle's kernel objects.
type InterferingProcess struct {
	PID     int
	Command string // command line
	Unit    string // systemd service, or ""
}

// InterferingProcesses watches namespaces until ctx is done, and returns the processes that deleted
// heddle's objects in that time. For a short-lived tool such as nft(8), it returns the process that
// ran the tool.
func (h *Host) InterferingProcesses(ctx context.Context, spaces []datapath.NS) ([]InterferingProcess, error) {
	watcher := deletionWatcher{host: h}
	defer watcher.close()
	for _, ns := range spaces {
		watcher.watch(ns)
	}

	started, err := processesUntil(ctx)
	if err != nil {
		return nil, err
	}

	watcher.mu.Lock()
	defer watcher.mu.Unlock()
	watched := h.inodes(append(slices.Clip(spaces), datapath.NS{}))
	return started.attribute(watcher.portIDs, watched), nil
}

// deletionWatcher records which netlink sockets delete heddle's objects.
type deletionWatcher struct {
	host    *Host
	sockets []*os.File
	readers sync.WaitGroup

	mu      sync.Mutex
	portIDs []int
}

// watch starts to record the deletions in a namespace.
func (w *deletionWatcher) watch(ns datapath.NS) {
	for protocol, groups := range deletionGroups {
		socket, err := w.host.subscribe(ns, protocol, groups)
		if err != nil {
			continue // the namespace is gone, possibly deleted by the process in question
		}

		w.sockets = append(w.sockets, socket)
		record := func(messages []syscall.NetlinkMessage, _ []byte) { w.record(ns, messages) }
		w.readers.Go(func() { _ = netlink.Receive(socket, record, func() {}) })
	}
}

func (w *deletionWatcher) record(ns datapath.NS, messages []syscall.NetlinkMessage) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range messages {
		portID := int(m.Header.Pid)
		if w.host.isDeletion(ns, m) && !slices.Contains(w.portIDs, portID) {
			w.portIDs = append(w.portIDs, portID)
		}
	}
}

func (w *deletionWatcher) close() {
	for _, socket := range w.sockets {
		socket.Close()
	}
	w.readers.Wait()
}

// inodes returns the inode numbers of the namespaces that exist.
func (h *Host) inodes(spaces []datapath.NS) (inodes []uint64) {
	for _, ns := range spaces {
		f, err := h.resolver.Open(ns)
		if err != nil {
			continue
		}
		if inode, err := netns.InodeOf(f); err == nil {
			inodes = append(inodes, inode)
		}
		f.Close()
	}
	return inodes
}

// deletionGroups lists, by netlink protocol, the multicast groups that report deletions.
var deletionGroups = map[int][]int{
	unix.NETLINK_ROUTE: {
		unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE,
	},
	unix.NETLINK_NETFILTER: {unix.NFNLGRP_NFTABLES},
}

// isDeletion reports whether m says that another process deleted an object that may be heddle's. It
// ignores links, addresses and routes in the host's namespace, because few of them are heddle's.
func (h *Host) isDeletion(ns datapath.NS, m syscall.NetlinkMessage) bool {
	portID, typ := m.Header.Pid, m.Header.Type
	if portID == uint32(os.Getpid()) || h.tables.IsOwnPortID(portID) {
		return false
	}

	if typ>>8 == unix.NFNL_SUBSYS_NFTABLES {
		return nft.IsOurs(nft.TableOf(m)) && slices.Contains(nftablesDeletions, typ&0xff)
	}
	return ns != (datapath.NS{}) && slices.Contains(routingDeletions, typ)
}

// The types of the notifications that report deletions.
var (
	nftablesDeletions = []uint16{
		unix.NFT_MSG_DELTABLE, unix.NFT_MSG_DELCHAIN, unix.NFT_MSG_DELRULE,
		unix.NFT_MSG_DELSET, unix.NFT_MSG_DELSETELEM,
	}
	routingDeletions = []uint16{unix.RTM_DELLINK, unix.RTM_DELADDR, unix.RTM_DELNEIGH, unix.RTM_DELROUTE}
)
