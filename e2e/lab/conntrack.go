//go:build linux

package lab

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

const (
	fillerMark     = 0x6c6162 // identifies the entries to delete afterwards
	fillerLifetime = 600      // seconds
	fillerBatch    = 128      // requests in one datagram, whose errors must fit into the receive buffer
	refillInterval = 10 * time.Millisecond
)

// FillConntrack fills the conntrack table of a network namespace, and keeps it full until free is
// called. netns is the namespace's path on the host, or "" for the host's own. The caller must call free,
// and may do so more than once.
//
// Each namespace has its own count, but all share one hash table. A fill takes about 100 MiB and slows
// every listing on the machine, so keep it brief.
func (h *Host) FillConntrack(netns string) (free func() error, err error) {
	path := h.nsPath()
	if netns != "" {
		path = h.Path(netns)
	}

	var f conntrackFiller
	err = InNetNS(path, func() (err error) {
		f.fd, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("lab: failed to open the conntrack table of %s: %w", path, err)
	}
	if err := f.fill(); err != nil {
		return nil, errors.Join(err, f.close())
	}

	stop, done := make(chan struct{}), make(chan error)
	go func() { done <- f.keepFull(stop) }()
	return sync.OnceValue(func() error {
		close(stop)
		return errors.Join(<-done, f.close())
	}), nil
}

// conntrackFiller adds assured, established TCP entries, which the kernel never evicts.
type conntrackFiller struct {
	fd    int
	added uint32
}

// keepFull takes the place of other entries as they expire or are evicted.
func (f *conntrackFiller) keepFull(stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		case <-time.After(refillInterval):
		}
		if err := f.fill(); err != nil {
			return err
		}
	}
}

// fill adds entries until the kernel refuses one.
func (f *conntrackFiller) fill() error {
	var batch []byte
	for size := 1; ; size = min(2*size, fillerBatch) {
		batch = batch[:0]
		for range size {
			f.added++
			batch = append(batch, fillerEntry(f.added)...)
		}

		err := f.send(batch)
		if errors.Is(err, unix.ENOMEM) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("lab: failed to add conntrack entries: %w", err)
		}
	}
}

func (f *conntrackFiller) close() error {
	defer unix.Close(f.fd)
	if err := f.send(fillerRequest(nl.IPCTNL_MSG_CT_DELETE, 0).Serialize()); err != nil {
		return fmt.Errorf("lab: failed to delete conntrack entries: %w", err)
	}
	return nil
}

// send sends requests and returns the last refusal. The kernel answers only those that fail.
func (f *conntrackFiller) send(requests []byte) (refusal error) {
	if _, err := unix.Write(f.fd, requests); err != nil {
		return err
	}

	reply := make([]byte, unix.SizeofNlMsghdr+unix.SizeofNlMsgerr)
	for {
		_, _, err := unix.Recvfrom(f.fd, reply, unix.MSG_DONTWAIT)
		if errors.Is(err, unix.EAGAIN) {
			return refusal
		}
		if err != nil {
			return err
		}
		refusal = unix.Errno(-int32(binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:])))
	}
}

func fillerRequest(message, flags int) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|message, flags)
	r.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_INET})
	r.AddData(nl.NewRtAttr(nl.CTA_MARK, nl.BEUint32Attr(fillerMark)))
	return r
}

// fillerEntry returns the request for the nth entry. Its addresses are in 240.0.0.0/4, which nobody uses.
func fillerEntry(n uint32) []byte {
	const (
		server      = 240 << 24
		status      = 1<<1 | 1<<2 | 1<<3 // IPS_SEEN_REPLY, IPS_ASSURED, IPS_CONFIRMED
		established = 3                  // TCP_CONNTRACK_ESTABLISHED
	)
	info := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO, nil)
	info.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO_TCP, nil).AddRtAttr(nl.CTA_PROTOINFO_TCP_STATE, []byte{established})

	r := fillerRequest(nl.IPCTNL_MSG_CT_NEW, unix.NLM_F_CREATE)
	r.AddData(fillerTuple(nl.CTA_TUPLE_ORIG, server+n, server))
	r.AddData(fillerTuple(nl.CTA_TUPLE_REPLY, server, server+n))
	r.AddData(nl.NewRtAttr(nl.CTA_STATUS, nl.BEUint32Attr(status)))
	r.AddData(nl.NewRtAttr(nl.CTA_TIMEOUT, nl.BEUint32Attr(fillerLifetime)))
	r.AddData(info)
	return r.Serialize()
}

func fillerTuple(direction int, from, to uint32) *nl.RtAttr {
	tuple := nl.NewRtAttr(unix.NLA_F_NESTED|direction, nil)
	addrs := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil)
	addrs.AddRtAttr(nl.CTA_IP_V4_SRC, nl.BEUint32Attr(from))
	addrs.AddRtAttr(nl.CTA_IP_V4_DST, nl.BEUint32Attr(to))

	ports := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_PROTO, nil)
	ports.AddRtAttr(nl.CTA_PROTO_NUM, []byte{unix.IPPROTO_TCP})
	ports.AddRtAttr(nl.CTA_PROTO_SRC_PORT, nl.BEUint16Attr(9))
	ports.AddRtAttr(nl.CTA_PROTO_DST_PORT, nl.BEUint16Attr(9))
	return tuple
}
