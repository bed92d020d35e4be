// Package nflog receives the packets that nftables rules log to a group (nfnetlink_log).
package nflog

import (
	"encoding/binary"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// From linux/netfilter/nfnetlink_log.h.
const (
	msgPacket = unix.NFNL_SUBSYS_ULOG << 8
	msgConfig = unix.NFNL_SUBSYS_ULOG<<8 | 1

	configCommand = 1
	configMode    = 2
	configTimeout = 4
	configFlags   = 6
	commandBind   = 1
	copyPacket    = 2
	flagSequence  = 1

	attrPayload  = 9
	attrPrefix   = 10
	attrSequence = 12
	attrHWHeader = 16
)

const (
	snapLength    = 128     // bytes of each packet
	flushDelay    = 10      // how long the kernel may batch packets, in hundredths of a second
	receiveBuffer = 1 << 20 // bytes
)

// Reader is a socket that is bound to a log group. It keeps its namespace alive until it is closed.
type Reader struct{ file *os.File }

// Listen binds a group in a network namespace. Only one socket can be bound to a group.
func Listen(ns *os.File, group uint16) (*Reader, error) {
	var c *netlink.Conn
	err := netns.Visit(ns, func() (err error) {
		c, err = netlink.Dial(unix.NETLINK_NETFILTER)
		return err
	})
	if err != nil {
		return nil, err
	}
	// Best effort: a smaller buffer only overflows sooner, which Read reports.
	_ = unix.SetsockoptInt(c.FD(), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBuffer)

	config := netlink.Request(msgConfig, 0, netlink.Netfilter(unix.AF_UNSPEC, group)).
		U8(configCommand, commandBind).
		Bytes(configMode, append(binary.BigEndian.AppendUint32(nil, snapLength), copyPacket, 0)).
		BE32(configTimeout, flushDelay).
		Bytes(configFlags, binary.BigEndian.AppendUint16(nil, flagSequence))
	err = c.Do(config)
	if err == nil {
		err = unix.SetNonblock(c.FD(), true)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("failed to bind NFLOG group %d: %w; load the module nfnetlink_log, and stop any other process that reads the group", group, err)
	}
	return &Reader{file: os.NewFile(uintptr(c.FD()), "nflog")}, nil
}

// Read calls handle for each logged packet until the Reader is closed. It calls lost with the
// number of packets that did not fit into the socket's buffer.
func (r *Reader) Read(handle func(Packet), lost func(n uint64)) {
	var next uint32
	// Receive fails only when the socket is closed. Gaps in the sequence numbers reveal overflows.
	_ = netlink.Receive(r.file, func(messages []syscall.NetlinkMessage, _ []byte) {
		for _, m := range messages {
			if m.Header.Type != msgPacket {
				continue
			}

			p, sequence, ok := parse(m.Data)
			if gap := int32(sequence - next); gap > 0 {
				lost(uint64(gap))
			}
			next = sequence + 1
			if ok {
				handle(p)
			}
		}
	}, func() {})
}

// Close unbinds the group and makes Read return.
func (r *Reader) Close() { _ = r.file.Close() }

// parse decodes the body of a packet message. It reports false unless that holds a usable IP packet.
func parse(b []byte) (p Packet, sequence uint32, ok bool) {
	if len(b) < netlink.NetfilterSize {
		return p, 0, false
	}

	const ethernetHeader = 14
	for typ, v := range netlink.Attributes(b[netlink.NetfilterSize:]) {
		switch {
		case typ == attrPrefix:
			p.Prefix = netlink.Text(v)
		case typ == attrSequence:
			sequence = netlink.BE32(v)
		case typ == attrHWHeader && len(v) >= ethernetHeader:
			p.DstMAC, p.SrcMAC = datapath.MAC(v), datapath.MAC(v[6:])
		case typ == attrPayload:
			ok = p.parseIP(v)
		}
	}
	return p, sequence, ok
}
