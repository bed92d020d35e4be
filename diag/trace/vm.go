//go:build linux

package trace

import (
	"cmp"
	"context"
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// linkNS returns the namespace of the endpoint's interface. A virtual machine's tap is on the host.
func (e inspector) linkNS() datapath.NS {
	if e.endpoint.VM {
		return datapath.NS{}
	}
	return e.ns()
}

// send sends the endpoint's probe. A virtual machine's is injected next to its tap, so it passes
// the source guard and all later stages as a frame from the guest would.
func (e inspector) send(ctx context.Context, p hostinfo.Probe, port uint16) error {
	if !e.endpoint.VM {
		return e.host().SendProbe(ctx, e.ns(), p, port)
	}

	in := hostinfo.Injection{
		Link: plan.TapVethName(e.endpoint.ID),
		From: datapath.MAC(e.endpoint.MAC),
		To:   e.r.Remote.MAC,
	}
	if e.r.Outside || p.To != e.r.Remote.Addr {
		in.To = plan.GatewayMAC
	}
	return e.host().InjectProbe(ctx, in, p, port)
}

// connect tests a TCP connection from the endpoint to a virtual IP.
func (e inspector) connect(ctx context.Context, to netip.AddrPort) error {
	mark := cmp.Or(e.q.ServiceMark, newProbeMark())
	return e.send(ctx, hostinfo.Probe{From: e.r.Local.Addr, To: to.Addr(), Proto: "tcp", Mark: mark}, to.Port())
}

// acceptsDatagram reports whether the other end's UDP probe was delivered, as far as that is known.
// A server need not reply to a datagram that it does not understand.
func (r EndState) acceptsDatagram() bool {
	if r.Port.Proto != "udp" || !r.captured(atWorkload, otherProbe).Probe {
		return false
	}
	return r.Local.VM || (r.Listens && len(r.Firewall) == 0)
}

// sending returns the stages inside the workload that an outgoing packet passes.
func (r EndState) sending() []tracing.Stage {
	if r.Local.VM {
		return []tracing.Stage{r.guest()}
	}
	return []tracing.Stage{r.firewall(true), r.route()}
}

// receiving returns the stages inside the workload that an incoming packet passes.
func (r EndState) receiving() []tracing.Stage {
	switch {
	case r.Local.VM:
		s := r.guest()
		if seen := r.captured(atWorkload, otherProbe); seen.Probe && !seen.Answer {
			s.Found = "the probe reaches the tap, but the guest does not reply; " + notInspected
			s.Mend = shell.Command("ip addr   # in the guest, whose NIC needs %s and the MAC address %s; then check its firewall", r.Local.Addr, r.Local.MAC)
		}
		return []tracing.Stage{s}
	case r.Port.Port != 0:
		return []tracing.Stage{r.firewall(false), r.listener()}
	}
	return []tracing.Stage{r.firewall(false)}
}

const notInspected = "its addresses, routes, firewall and listeners cannot be inspected"

// guest returns the stage that stands for the inside of a virtual machine. It has no verdict.
func (r EndState) guest() tracing.Stage {
	return tracing.Stage{Name: tracing.GuestStage, Node: r.Node, Found: guestUnknown}
}

const guestUnknown = "a virtual machine; " + notInspected

const tapStage = "tap"

// tap checks a virtual machine's tap device. probe is what was captured on it.
func (r EndState) tap(probe tracing.Passage) tracing.Stage {
	s := r.object(tapStage, r.Local.Link+" is up, and a hypervisor has it open", r.Differs.Tap)
	s.Probe = probe

	switch r.Local.State {
	case "up":
		return s
	case "no carrier":
		return faulty(s, "no hypervisor has "+r.Local.Link+" open",
			shell.Command("virsh start DOMAIN   # or however you start %s, with its NIC on %s", r.Local.Name, r.Local.Link))
	}
	return faulty(s, r.Local.Link+" is down or missing", "heddle doctor   # on "+r.Node+", to find what keeps changing it")
}
