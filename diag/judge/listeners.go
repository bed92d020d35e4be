package judge

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/maintenance"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Listeners returns a workload's listening sockets for "tcp" or "udp".
type Listeners func(proto string) []datapath.Listener

// LeftBehind returns the containers that have a port open in an endpoint's former namespace, or nil.
type LeftBehind func(overlay.Endpoint, overlay.ProtoPort) *tracing.Absence

// expectation is a reason for a workload to listen.
type expectation struct {
	source string // what sends the connections
	ports  []overlay.ProtoPort
	// isOptional is set if the ports may all be closed, as those that `docker run -P` publishes often are.
	// Otherwise one must be open; a proxy opens others only when it has a certificate.
	isOptional bool
}

func (w Workload) expectations() (all []expectation) {
	for _, s := range w.Services {
		ports := targets(s.Follow())
		for _, p := range s.Ports {
			ports = append(ports, overlay.ProtoPort{Proto: p.Proto, Port: p.Target})
		}
		all = append(all, expectation{source: "service " + s.Name, ports: ports})
	}
	if w.HasProxy {
		for _, ports := range (maintenance.Endpoint{Record: overlay.Record{Labels: w.Labels}}).ServerPorts() {
			all = append(all, expectation{source: "Traefik", ports: ports})
		}
	}
	return append(all, expectation{source: "a published port", ports: targets(w.Publish), isOptional: true})
}

// targets omits ranges, whose ports a server opens on demand.
func targets(published []overlay.Publish) (ports []overlay.ProtoPort) {
	for _, p := range published {
		if p.Size() == 1 {
			ports = append(ports, overlay.ProtoPort{Proto: p.Proto, Port: p.Target})
		}
	}
	return ports
}

// NotListening reports the ports on which the workload refuses the connections that it is sent. It reads
// only the sockets that it needs.
func (w Workload) NotListening(listeners Listeners, leftBehind LeftBehind) (all []problem.Problem) {
	for _, e := range w.expectations() {
		port, instead, isClosed := w.closedPort(e, listeners)
		if !isClosed {
			continue
		}

		where, fix := "it listens on no "+strings.ToUpper(port.Proto)+" port", "start its server"
		if len(instead) > 0 {
			where, fix = "it listens on "+DescribeListeners(instead), "make it listen on "+w.wildcard(port.Port)
		}
		if i := slices.IndexFunc(instead, w.accepts); i >= 0 {
			fix += fmt.Sprintf(", or change the target port to %d", instead[i].Port())
		}
		if left := leftBehind(w.Endpoint, port); left != nil {
			where, fix = left.Reason, "run `"+left.Command+"`"
		}
		p := problem.New(problem.NotListening, problem.Workload(w.Name),
			"%s on %s refuses what %s sends to port %s in network %s: %s", w.Name, w.NodeName, e.source, port, w.NetworkName, where)
		p.Port = port.String()
		all = append(all, p.Fix("%s", fix))
	}
	return all
}

// closedPort returns a port that should be open and is not, with the sockets that the workload has instead.
func (w Workload) closedPort(e expectation, listeners Listeners) (_ overlay.ProtoPort, instead []datapath.Listener, isClosed bool) {
	isMet := e.isOptional || len(e.ports) == 0
	for _, port := range e.ports {
		if port.Proto != "tcp" && port.Proto != "udp" { // its sockets cannot be read
			isMet = true
			continue
		}

		onPort := slices.DeleteFunc(own(listeners(port.Proto)), func(at datapath.Listener) bool { return at.Port() != port.Port })
		if len(onPort) > 0 && !slices.ContainsFunc(onPort, w.accepts) {
			return port, onPort, true
		}
		isMet = isMet || len(onPort) > 0
	}

	if isMet {
		return overlay.ProtoPort{}, nil, false
	}
	return e.ports[0], own(listeners(e.ports[0].Proto)), true
}

// ListensOnBridge reports the TCP ports that are open only in the other IP version, or at an address in another
// driver's network, such as that of the workload's host name. isHeddles has all local workloads' addresses.
func (w Workload) ListensOnBridge(listeners Listeners, isHeddles map[netip.Addr]bool) []problem.Problem {
	all := own(listeners("tcp"))
	isOpen := map[uint16]bool{}
	for _, at := range all {
		isOpen[at.Port()] = isOpen[at.Port()] || w.accepts(at) || isHeddles[at.Addr()]
	}
	elsewhere := slices.DeleteFunc(all, func(at datapath.Listener) bool { return isOpen[at.Port()] || at.Addr().IsLoopback() })
	if len(elsewhere) == 0 || w.Host || isOneOff(w.Labels) {
		return nil
	}

	return []problem.Problem{problem.New(problem.ListensOnBridge, problem.Workload(w.Name),
		"%s on %s listens on %s, but not at its address in network %s", w.Name, w.NodeName, DescribeListeners(elsewhere), w.NetworkName).
		Fix("if clients on other hosts need it, make it listen on %s", w.wildcard(elsewhere[0].Port()))}
}

// accepts needs only one IP version, because many servers in dual-stack networks have only one. The
// addresses of a workload that has none from heddle are unknown.
func (w Workload) accepts(l datapath.Listener) bool {
	isUnknown := !w.IPv4.IsValid() && !w.IPv6.IsValid()
	return l.Accepts(w.IPv4.Addr()) || l.Accepts(w.IPv6.Addr()) || isUnknown && l.Addr().IsUnspecified()
}

func (w Workload) wildcard(port uint16) string {
	return datapath.Wildcard(cmp.Or(w.IPv4.Addr(), w.IPv6.Addr()), port).String()
}

// dockerResolver is where Docker and heddle serve DNS in a container.
var dockerResolver = netip.AddrFrom4([4]byte{127, 0, 0, 11})

// own returns a sorted copy of a namespace's sockets, without those of Docker and heddle.
func own(all []datapath.Listener) []datapath.Listener {
	sockets := slices.DeleteFunc(slices.Clone(all), func(l datapath.Listener) bool { return l.Addr() == dockerResolver || l.Addr() == zone.Loopback })
	slices.SortFunc(sockets, func(a, b datapath.Listener) int { return a.Compare(b.AddrPort) })
	return slices.Compact(sockets)
}

// DescribeListeners lists a workload's own sockets for a message.
func DescribeListeners(all []datapath.Listener) string {
	var texts []string
	for _, at := range own(all) {
		texts = append(texts, at.String())
	}
	return overlay.Several(texts)
}
