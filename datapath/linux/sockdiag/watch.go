package sockdiag

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Watch follows the TCP connections on some addresses of a namespace. It keeps the namespace alive until it is
// closed, and is not safe for concurrent use.
type Watch struct {
	conn *rawnl.Conn
	ips  []netip.Addr
	// witness is the struct inet_diag_msg of a connection that was open. A listing walks the sockets of the
	// whole host, but looking that one up does not.
	witness []byte
}

// WatchConnections returns a Watch for the local addresses.
func (s Sockets) WatchConnections(ns datapath.NS, ips []netip.Addr) (*Watch, error) {
	c, err := s.open(ns)
	if err != nil {
		return nil, err
	}
	return &Watch{conn: c, ips: ips}, nil
}

// Close releases the namespace.
func (w *Watch) Close() { w.conn.Close() }

// Check reports whether a process has a connection open, and else whether the FIN of a closed one is
// unacknowledged.
func (w *Watch) Check() (isOpen, isClosing bool, err error) {
	if w.witness != nil && w.isWitnessOpen() {
		return true, false, nil
	}

	w.witness = nil
	err = eachBusy(w.conn, w.ips, func(m []byte) {
		if w.witness == nil && isHeld(m) {
			w.witness = slices.Clone(m[:inetDiagMessage])
		}
		isClosing = isClosing || m[inetDiagState] != netlink.TCP_SYN_RECV
	})
	if err != nil {
		return false, false, fmt.Errorf("failed to list the connections of %s: %w", w.ips, err)
	}
	return w.witness != nil, isClosing && w.witness == nil, nil
}

func (w *Watch) isWitnessOpen() (isOpen bool) {
	body := binary.NativeEndian.AppendUint32([]byte{w.witness[0], unix.IPPROTO_TCP, 0, 0}, busyStates)
	request := rawnl.Request(nl.SOCK_DIAG_BY_FAMILY, 0, append(body, w.witness[inetDiagID:][:inetDiagIDSize]...))
	err := w.conn.Get(request, func(m []byte) { isOpen = len(m) >= inetDiagMessage && isHeld(m) })
	return isOpen && err == nil
}

const inetDiagState = 1 // offset of idiag_state in struct inet_diag_msg

// isHeld reports whether a process has a busy connection, or has yet to accept it.
func isHeld(m []byte) bool {
	state := m[inetDiagState]
	if state == netlink.TCP_ESTABLISHED || state == netlink.TCP_CLOSE_WAIT {
		return true
	}
	return busyStates&(1<<state) != 0 && rawnl.U32(m[inetDiagSocketInode:]) != 0
}
