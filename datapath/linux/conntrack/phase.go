package conntrack

import (
	"github.com/vishvananda/netlink/nl"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// Phase is how far a TCP or SCTP connection has come.
type Phase uint8

const (
	// Finished entries give way to a new connection from the same port. All others capture it, and
	// send it to their own backend.
	Finished    Phase = iota
	Unconnected       // the handshake is incomplete, or the connection was aborted
	Connected         // it may carry data, in at least one direction
)

// Constants from linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_sctp.h.
const (
	protoInfoSCTP, sctpState = 3, 1
	sctpEstablished          = 4
)

// phaseOf returns the phase of an entry. It is Finished for protocols without connections.
func phaseOf(f Flow, m []byte) Phase {
	switch f.Frontend.Proto {
	case "tcp":
		switch f.tcpState {
		case nl.TCP_CONNTRACK_TIME_WAIT:
			return Finished
		case nl.TCP_CONNTRACK_SYN_SENT, nl.TCP_CONNTRACK_SYN_RECV, nl.TCP_CONNTRACK_CLOSE:
			return Unconnected
		}
		return Connected
	case "sctp":
		info := netlink.Attribute(netlink.Attribute(m[netlink.NetfilterSize:], nl.CTA_PROTOINFO), protoInfoSCTP)
		if state := netlink.Attribute(info, sctpState); len(state) == 1 && state[0] < sctpEstablished {
			return Unconnected
		}
		return Connected
	}
	return Finished
}

// ClientMayWait reports whether the client of a TCP connection may still wait for its backend, because it has
// not acknowledged a FIN from there.
func (f Flow) ClientMayWait() bool {
	hasFIN := f.serverFirst && (f.tcpState == nl.TCP_CONNTRACK_CLOSE_WAIT || f.tcpState == nl.TCP_CONNTRACK_LAST_ACK)
	return f.Frontend.Proto == "tcp" && f.Phase == Connected && !hasFIN
}

func hasServerClosedFirst(m []byte) bool {
	const closeInit = 0x04 // IP_CT_TCP_FLAG_CLOSE_INIT
	info := netlink.Attribute(netlink.Attribute(m[netlink.NetfilterSize:], nl.CTA_PROTOINFO), nl.CTA_PROTOINFO_TCP)
	flags := netlink.Attribute(info, nl.CTA_PROTOINFO_TCP_FLAGS_REPLY)
	return len(flags) > 0 && flags[0]&closeInit != 0
}
