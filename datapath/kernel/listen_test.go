package kernel

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/arp"
	"github.com/heddle-net/heddle/internal/testenv"
)

// The workload that holds a shared address is found: immediately if it announces the address, and
// otherwise by polling.
func TestListen(t *testing.T) {
	n, one, two := newEndpointPair(t)
	shared := []netip.Addr{netip.MustParseAddr("10.64.0.200"), netip.MustParseAddr("fd00:64::200")}
	c := n.o.Config()
	for i := range c.SourceGuards {
		c.SourceGuards[i].IPs = append(slices.Clone(c.SourceGuards[i].IPs), shared...)
	}
	must(t, n.loop.Wait(t.Context(), n.loop.Set(c), one.Owner(), two.Owner()))
	ctx, cancel := context.WithCancel(t.Context())
	announced, ended := make(chan datapath.Announced, 64), make(chan error, 1)
	at := datapath.ListenPoint{
		NS: n.o.NS(), Link: "br0", MAC: c.Links[0].MAC, Addrs: shared,
		From: []netip.Addr{netip.MustParseAddr("10.64.255.254"), netip.MustParseAddr("fd00:64::ffff")},
	}
	go func() { ended <- n.Host.Listen(ctx, at, func(a datapath.Announced) { announced <- a }) }()
	wait := func(want datapath.Announced) {
		t.Helper()
		for limit := time.After(testenv.Timeout); ; {
			select {
			case a := <-announced:
				want.Arrived = a.Arrived
				if a == want {
					return
				}
			case <-limit:
				t.Fatalf("%+v was not reported", want)
			}
		}
	}
	for _, ip := range shared {
		run(t, one.NS.Path, "ip", "addr", "add", netip.PrefixFrom(ip, ip.BitLen()).String(), "dev", "eth0", "nodad")
		wait(datapath.Announced{IP: ip, MAC: one.MAC()})
	}
	from := rawSocket(t, two.NS.Path, "eth0")
	for _, ip := range shared {
		frame, _ := arp.Announcement(ip, two.MAC())
		_, err := unix.Write(from, frame)
		must(t, err)
		wait(datapath.Announced{IP: ip, MAC: two.MAC(), Unsolicited: true})
	}
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("Listen() = %v, want context.Canceled", err)
	}
}
