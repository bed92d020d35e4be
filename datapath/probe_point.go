package datapath

import (
	"context"
	"net/netip"
	"time"
)

// TrafficPeriod is how often a ProbeSocket reports a destination that keeps receiving traffic.
const TrafficPeriod = 5 * time.Second

// ProbePoint says where a network's probes are sent, and where its traffic to other nodes can be seen.
type ProbePoint struct {
	NS             NS
	Bridge, Device string
	Source         netip.Addr // on the bridge
	Uplink         LinkKey    // the end in Device's underlay, if the fast path may use it to bypass Device
}

// ProbeSocket sends ICMP echo requests through an overlay network, and observes its traffic.
type ProbeSocket interface {
	// Send sends a request whose reply will carry token. It does not block.
	Send(to netip.Addr, token uint64) error
	// Serve reports replies, and the destinations of other frames that leave this node. If traffic returns
	// true, it may stop observing for up to TrafficPeriod. Serve closes the socket and returns when ctx is
	// done or a link goes down.
	Serve(ctx context.Context, reply func(token uint64), traffic func([]MAC) (enough bool)) error
}
