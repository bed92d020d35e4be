package judge

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/maintenance"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Listeners returns the local addresses of a workload's listening sockets for "tcp" or "udp".
type Listeners func(proto string) []netip.AddrPort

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
func (w Workload) NotListening(listeners Listeners) (all []problem.Problem) {
	for _, e := range w.expectations() {
		port, instead, isClosed := w.closedPort(e, listeners)
		if !isClosed {
			continue
		}

		where, fix := "it listens on no "+strings.ToUpper(port.Proto)+" port", "start its server"
		if len(instead) > 0 {
			where, fix = "it listens on "+DescribeListeners(instead), fmt.Sprintf("make it listen on 0.0.0.0:%d", port.Port)
		}
		if i := slices.IndexFunc(instead, w.accepts); i >= 0 {
			fix += fmt.Sprintf(", or change the target port to %d", instead[i].Port())
		}
		p := problem.New(problem.NotListening, problem.Workload(w.Name),
			"%s on %s refuses what %s sends to port %s in network %s: %s", w.Name, w.NodeName, e.source, port, w.NetworkName, where)
		p.Port = port.String()
		all = append(all, p.Fix("%s", fix))
	}
	return all
}

// closedPort returns a port that should be open and is not, with the sockets that the workload has instead.
func (w Workload) closedPort(e expectation, listeners Listeners) (_ overlay.ProtoPort, instead []netip.AddrPort, isClosed bool) {
	isMet := e.isOptional || len(e.ports) == 0
	for _, port := range e.ports {
		if port.Proto != "tcp" && port.Proto != "udp" { // its sockets cannot be read
			isMet = true
			continue
		}

		onPort := slices.DeleteFunc(own(listeners(port.Proto)), func(at netip.AddrPort) bool { return at.Port() != port.Port })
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

// ListensOnBridge reports the TCP ports that are open only at an address in another driver's network.
// A server that binds the address of its host name does that. isHeddles has all local workloads' addresses.
func (w Workload) ListensOnBridge(listeners Listeners, isHeddles map[netip.Addr]bool) []problem.Problem {
	all := own(listeners("tcp"))
	isOpen := map[uint16]bool{}
	for _, at := range all {
		isOpen[at.Port()] = isOpen[at.Port()] || at.Addr().IsUnspecified() || isHeddles[at.Addr()]
	}
	elsewhere := slices.DeleteFunc(all, func(at netip.AddrPort) bool { return isOpen[at.Port()] || at.Addr().IsLoopback() })
	if len(elsewhere) == 0 || w.Host || isOneOff(w.Labels) {
		return nil
	}

	return []problem.Problem{problem.New(problem.ListensOnBridge, problem.Workload(w.Name),
		"%s on %s listens on %s, but not at its address in network %s", w.Name, w.NodeName, DescribeListeners(elsewhere), w.NetworkName).
		Fix("if clients on other hosts need it, make it listen on 0.0.0.0:%d", elsewhere[0].Port())}
}

func (w Workload) accepts(at netip.AddrPort) bool {
	return at.Addr().IsUnspecified() || w.hasAddr(at.Addr())
}

// dockerResolver is where Docker and heddle serve DNS in a container.
var dockerResolver = netip.AddrFrom4([4]byte{127, 0, 0, 11})

// own returns a sorted copy of a namespace's sockets, without those of Docker and heddle.
func own(all []netip.AddrPort) (sockets []netip.AddrPort) {
	for _, at := range all {
		if addr := at.Addr().Unmap(); addr != dockerResolver && addr != zone.Loopback {
			sockets = append(sockets, netip.AddrPortFrom(addr, at.Port()))
		}
	}
	slices.SortFunc(sockets, netip.AddrPort.Compare)
	return slices.Compact(sockets)
}

// DescribeListeners lists a workload's own sockets for a message.
func DescribeListeners(all []netip.AddrPort) string {
	var texts []string
	for _, at := range own(all) {
		texts = append(texts, at.String())
	}
	return overlay.Several(texts)
}
