package nft

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	mdnetlink "github.com/mdlayher/netlink"
	"github.com/mdlayher/netlink/nltest"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// withLibrary calls fn with a google/nftables connection that sends its requests through c.
//
// The library's own socket is unusable here: it waits with pselect(2), and so panics on a
// descriptor above 1023, which is normal on a node with hundreds of namespaces. WithTestDial is the
// only way to give it another transport.
func (c *Conn) withLibrary(fn func(*nftables.Conn) error) error {
	t := libraryTransport{c: c}
	lib, err := nftables.New(nftables.AsLasting(), nftables.WithTestDial(t.roundTrip))
	if err != nil {
		return err
	}
	if err = fn(lib); err != nil && t.cause != nil {
		return fmt.Errorf("%w: %w", err, t.cause)
	}
	return err
}

// libraryTransport carries the requests of google/nftables over a Conn.
type libraryTransport struct {
	c     *Conn
	cause error // the last failure that an errno cannot describe, which the library sees as EIO
}

// replyTypes maps each request that reads objects to the message type of its replies.
var replyTypes = map[mdnetlink.HeaderType]mdnetlink.HeaderType{
	unix.NFT_MSG_GETTABLE:   unix.NFT_MSG_NEWTABLE,
	unix.NFT_MSG_GETCHAIN:   unix.NFT_MSG_NEWCHAIN,
	unix.NFT_MSG_GETRULE:    unix.NFT_MSG_NEWRULE,
	unix.NFT_MSG_GETSET:     unix.NFT_MSG_NEWSET,
	unix.NFT_MSG_GETSETELEM: unix.NFT_MSG_NEWSETELEM,
	unix.NFT_MSG_GETOBJ:     unix.NFT_MSG_NEWOBJ,
	unix.NFT_MSG_GETGEN:     unix.NFT_MSG_NEWGEN,
}

// roundTrip sends a transaction or a single read request, and returns all replies.
func (t *libraryTransport) roundTrip(
	requests []mdnetlink.Message,
) (replies []mdnetlink.Message, err error) {
	switch {
	case len(requests) == 0: // the library is polling for more replies
		return nil, nil
	case requests[0].Header.Type == unix.NFNL_MSG_BATCH_BEGIN:
		err = t.write(requests)
	default:
		replies, err = t.read(requests[0])
	}
	if err == nil {
		return replies, nil
	}
	// The failure must be a netlink message. The library would retry a Go error forever.
	var errno unix.Errno
	if !errors.As(err, &errno) || isTooLarge(err) {
		errno, t.cause = unix.EIO, err
	}
	return nltest.Error(int(errno), requests)
}

// write applies a batch, which includes its begin and end messages.
func (t *libraryTransport) write(batch []mdnetlink.Message) error {
	var messages []*netlink.Message
	for _, m := range batch[1 : len(batch)-1] {
		// A reply to every rule could overflow the receive buffer, and no caller needs the handles.
		flags := m.Header.Flags &^ (mdnetlink.Echo | mdnetlink.Acknowledge)
		messages = append(messages, netlink.Request(uint16(m.Header.Type), uint16(flags), m.Data))
	}
	generation := netlink.Attribute(batch[0].Data[netlink.NetfilterSize:], unix.NFNL_BATCH_GENID)
	return t.c.transactAt(netlink.BE32(generation), messages...)
}

func (t *libraryTransport) read(request mdnetlink.Message) (replies []mdnetlink.Message, err error) {
	typ, ok := replyTypes[request.Header.Type&0xff]
	if !ok {
		return nil, fmt.Errorf("unsupported nftables request type %#x", uint16(request.Header.Type))
	}
	header := mdnetlink.Header{
		Type: unix.NFNL_SUBSYS_NFTABLES<<8 | typ, Sequence: request.Header.Sequence,
		PID: request.Header.PID,
	}
	add := func(b []byte) { replies = append(replies, mdnetlink.Message{Header: header, Data: b}) }
	m := netlink.Request(uint16(request.Header.Type), 0, request.Data)
	if request.Header.Flags&mdnetlink.Dump != 0 {
		err = t.c.Dump(m, func() { replies = nil }, add)
	} else {
		err = t.c.Get(m, add)
	}
	return replies, err
}
