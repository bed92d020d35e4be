package hostinfo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// probeInterval is how often Listen probes for each address.
const probeInterval = time.Second

// Listen calls report whenever a machine on a bridge claims one of the addresses by ARP or NDP,
// until ctx is done. It also probes for them, to find machines that do not announce themselves. The
// first call passes the zero value, to signal that Listen is receiving.
func (h *Host) Listen(
	ctx context.Context, at datapath.ListenPoint, report func(datapath.Announced),
) error {
	socket, err := listenAt(h.resolver, at, afpacket.Config{Filter: arp.Filter, Timestamps: true})
	if err != nil {
		return fmt.Errorf("failed to listen for ARP and NDP on %s/%s: %w", at.NS, at.Link, err)
	}
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	defer stop()
	defer socket.Close()
	report(datapath.Announced{})

	var nextProbe time.Time
	frame := make([]byte, 128)
	for ctx.Err() == nil {
		if now := time.Now(); now.After(nextProbe) {
			nextProbe = now.Add(probeInterval)
			probeAddrs(socket, at)
			if err := socket.SetReadDeadline(nextProbe); err != nil {
				return err
			}
		}

		n, arrived, err := afpacket.ReadTimestamped(socket, frame)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue
		}
		if err != nil {
			return cmp.Or(ctx.Err(), err)
		}
		if claim, ok := arp.Read(frame[:n]); ok && slices.Contains(at.Addrs, claim.IP) {
			claim.Arrived = arrived
			report(claim)
		}
	}
	return ctx.Err()
}

// Announce tells the machines on a bridge that ip is at mac.
func (h *Host) Announce(at datapath.ListenPoint, ip netip.Addr, mac datapath.MAC) error {
	socket, err := listenAt(h.resolver, at, afpacket.Config{Filter: arp.Filter})
	if err != nil {
		return err
	}
	defer socket.Close()

	frame, _ := arp.Announcement(ip, mac)
	_, err = socket.Write(frame)
	return err
}

// probeAddrs sends a request for each address for which there is a source of the same family.
func probeAddrs(socket *os.File, at datapath.ListenPoint) {
	for _, ip := range at.Addrs {
		source := slices.IndexFunc(at.From, func(a netip.Addr) bool { return a.Is4() == ip.Is4() })
		if source >= 0 {
			_, _ = socket.Write(arp.Request(ip, at.From[source], at.MAC)) // retried at the next interval
		}
	}
}

// listenAt opens a packet socket on a link. It can send, and it receives the incoming frames that
// pass the configuration's filter.
func listenAt(
	resolver netns.Resolver, at datapath.ListenPoint, config afpacket.Config,
) (socket *os.File, err error) {
	err = resolver.Do(at.NS, func() error {
		link, err := net.InterfaceByName(at.Link)
		if err != nil {
			return err
		}
		config.Link, config.Protocol, config.IncomingOnly = link.Index, unix.ETH_P_ALL, true
		socket, err = afpacket.Open(config)
		return err
	})
	return socket, err
}
