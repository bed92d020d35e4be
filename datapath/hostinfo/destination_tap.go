package hostinfo

import (
	"encoding/binary"
	"errors"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

const (
	maxMuted    = 250 // destinations in a filter; traffic to further ones is sampled
	maxTapBatch = 256
	tapPause    = 50 * time.Millisecond // between batches

	unusedEtherType = 0x88b5 // for local experiments (IEEE 802)
)

// encapsulation describes the VXLAN packets that an uplink receives from the fast path; see encapsulate.h.
// The zero value is for a VXLAN device.
type encapsulation struct {
	mark         uint32
	innerFrameAt int
}

var (
	forUnderlay  = encapsulation{mark: 0x68640002, innerFrameAt: 50}
	forWireGuard = encapsulation{mark: 0x68640003, innerFrameAt: 70}
)

func (e encapsulation) isUplink() bool { return e != encapsulation{} }

// destinationTap reports the destinations of the frames that leave for other nodes. Its filter drops
// those that it has recently reported, so the daemon's work does not grow with the traffic, and a bulk
// transfer hides no other destination.
type destinationTap struct {
	file *os.File
	link int
	encapsulation
}

// openDestinationTap opens a tap in the calling thread's namespace.
func openDestinationTap(name string, e encapsulation) (*destinationTap, error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return nil, err
	}

	t := &destinationTap{link: link.Attrs().Index, encapsulation: e}
	t.file, err = afpacket.Open(afpacket.Config{
		Link: t.link, Protocol: unix.ETH_P_ALL, Filter: t.filter(nil), IncomingOnly: e.isUplink(),
	})
	return t, err
}

// filter accepts a frame up to the end of its destination, unless the last four bytes of that are muted.
func (t *destinationTap) filter(muted []uint32) sockfilter.Program {
	const etherTypeAt, packetAt, groupBit, routerPrefix = 12, 14, 1, 0xfe

	at, leaves := t.innerFrameAt, sockfilter.Mark().Is(t.mark)
	var ignored []sockfilter.All
	if !t.isUplink() {
		leaves = sockfilter.PacketType().Is(unix.PACKET_OUTGOING)
		toRouter, etherType := sockfilter.Uint8(0).Is(routerPrefix), sockfilter.Uint16(etherTypeAt)
		ignored = []sockfilter.All{
			{sockfilter.Uint8(0).Masked(groupBit).Is(groupBit)},
			// Probes and their replies would keep each other going.
			{toRouter, etherType.Is(unix.ETH_P_IP), sockfilter.Uint8(packetAt + ipv4.protocolAt).Is(unix.IPPROTO_ICMP)},
			{toRouter, etherType.Is(unix.ETH_P_IPV6), sockfilter.Uint8(packetAt + ipv6.protocolAt).Is(unix.IPPROTO_ICMPV6)},
		}
	}
	if len(muted) > 0 {
		ignored = append(ignored, sockfilter.All{leaves, sockfilter.Uint32(at+2).Is(muted[0], muted[1:]...)})
	}
	return sockfilter.Accept(at+len(datapath.MAC{}), sockfilter.All{leaves}).Except(ignored...)
}

// serve reports destinations until the tap is closed or its link goes down.
func (t *destinationTap) serve(report func([]datapath.MAC) (enough bool)) error {
	for {
		if err := t.servePeriod(report); !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
		if err := errors.Join(t.file.SetReadDeadline(time.Time{}), t.mute(nil), t.bind(unix.ETH_P_ALL)); err != nil {
			return err
		}
	}
}

// servePeriod waits for a frame, and then reports each destination once until the period's deadline.
func (t *destinationTap) servePeriod(report func([]datapath.MAC) (enough bool)) error {
	var muted []uint32
	seen := map[datapath.MAC]bool{}
	for {
		fresh, err := t.readNew(seen)
		if err != nil {
			return err
		}

		if len(muted) == 0 {
			err = t.file.SetReadDeadline(time.Now().Add(datapath.TrafficPeriod))
		}
		if room := min(len(fresh), maxMuted-len(muted)); room > 0 {
			for _, mac := range fresh[:room] {
				muted = append(muted, binary.BigEndian.Uint32(mac[2:]))
			}
			err = errors.Join(err, t.mute(muted))
		}
		if len(fresh) > 0 && report(fresh) {
			// Frames now cost nothing, but the socket still learns when its link goes down.
			err = errors.Join(err, t.bind(unusedEtherType))
		}
		if err != nil {
			return err
		}
		time.Sleep(tapPause)
	}
}

// readNew waits for a batch of frames. It returns the destinations that are not in seen, and adds them.
func (t *destinationTap) readNew(seen map[datapath.MAC]bool) (fresh []datapath.MAC, err error) {
	const macSize = len(datapath.MAC{})
	buf := make([]byte, t.innerFrameAt+macSize)
	n, err := t.file.Read(buf)
	if err != nil {
		return nil, err
	}

	err = withDescriptor(t.file, func(fd int) (err error) {
		for i := 0; i < maxTapBatch && n >= macSize; i++ {
			if mac := datapath.MAC(buf[n-macSize : n]); !seen[mac] {
				seen[mac] = true
				fresh = append(fresh, mac)
			}
			n, err = unix.Read(fd, buf)
		}
		return err
	})
	if errors.Is(err, unix.EAGAIN) {
		return fresh, nil
	}
	return fresh, err
}

func (t *destinationTap) mute(destinations []uint32) error {
	return withDescriptor(t.file, t.filter(destinations).Attach)
}

func (t *destinationTap) bind(protocol uint16) error {
	return withDescriptor(t.file, func(fd int) error { return afpacket.Bind(fd, t.link, protocol) })
}
