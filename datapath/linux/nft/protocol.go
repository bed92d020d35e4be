package nft

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// EtherTypes.
const (
	typeIPv4      = 0x0800
	typeARP       = 0x0806
	typeIPv6      = 0x86dd
	typeVLAN      = 0x8100
	typeOuterVLAN = 0x88a8
)

// ICMPv6 types, from RFC 4861 and RFC 3810.
const (
	routerSolicit   = 133
	routerAdvert    = 134
	neighborSolicit = 135
	neighborAdvert  = 136
	redirect        = 137
	listenerReport  = 143
)

// UDP ports of DHCP and DHCPv6.
const (
	dhcpServerPort  = 67
	dhcpClientPort  = 68
	dhcp6ClientPort = 546
	dhcp6ServerPort = 547
)

// TCP flags (RFC 9293).
const (
	tcpFlagsOffset = 13

	flagSYN = 0x02
	flagRST = 0x04
	flagACK = 0x10
)

func protoNumber(proto string) byte {
	switch proto {
	case "udp":
		return unix.IPPROTO_UDP
	case "sctp":
		return unix.IPPROTO_SCTP
	}
	return unix.IPPROTO_TCP
}

// bigEndian concatenates numbers and bytes in network byte order.
func bigEndian(parts ...any) (out []byte) {
	for _, p := range parts {
		out, _ = binary.Append(out, binary.BigEndian, p)
	}
	return out
}

func nativeEndian(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }
