//go:build linux

package doctor

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// PortConflict is a published port that is also used by a process on the host or by a service.
type PortConflict struct {
	Port    datapath.Port
	Process string // the listening process, or "" if unknown
	Target  string // a description of what the port forwards to
}

// processesOnPorts finds host processes that listen on published ports. A workload's port shadows
// such a process, whereas the process takes a port from a service.
func (kr kernelReader) processesOnPorts(state overlay.ClusterState) (shadowed, taken []PortConflict, err error) {
	listening, err := kr.kernel.ListeningPorts()

	seen := map[datapath.Port]bool{}
	add := func(conflicts []PortConflict, listener datapath.Port, target string) []PortConflict {
		port := datapath.Port{Proto: listener.Proto, Port: listener.Port}
		if target == "" || seen[port] {
			return conflicts
		}
		seen[port] = true
		return append(conflicts, PortConflict{Port: port, Process: kr.kernel.ProcessOnPort(port), Target: target})
	}

	for _, published := range kr.hostPublishedPorts() {
		for _, listener := range listening {
			shadowed = add(shadowed, listener, workloadOnPort(published.Workloads.Ports, listener))
		}
		for _, listener := range published.Services.Reserved {
			taken = add(taken, listener, serviceOnPort(state, kr.node, listener))
		}
	}
	return shadowed, taken, err
}

// hostPublishedPorts returns the desired published ports of the host's namespace.
func (kr kernelReader) hostPublishedPorts() []datapath.PublishedPorts {
	all := datapath.TablesOf[datapath.PublishedPorts](kr.desired)
	return slices.DeleteFunc(all, func(p datapath.PublishedPorts) bool {
		return p.NS != (datapath.NS{})
	})
}

// workloadOnPort describes the target of the port forward that clashes with a listener, or returns "".
func workloadOnPort(forwards []datapath.PortForward, listener datapath.Port) string {
	for _, forward := range forwards {
		if listeningAs(listener).Clashes(publishedAs(forward)) {
			return "a workload"
		}
	}
	return ""
}

// serviceOnPort describes the service whose published port clashes with a listener, or returns "".
func serviceOnPort(state overlay.ClusterState, node overlay.NodeID, listener datapath.Port) string {
	for _, s := range state.Services.All() {
		if slices.ContainsFunc(s.PortsOn(state.NodeName(node)), listeningAs(listener).Clashes) {
			return fmt.Sprintf("service %s in network %s", s.Name, state.Networks.At(s.Network).Name)
		}
	}
	return ""
}

// listeningAs returns the published port that would take the place of a listener.
func listeningAs(listener datapath.Port) overlay.Publish {
	return overlay.Publish{Proto: listener.Proto, Port: listener.Port, Addr: listener.At}
}

// publishedAs converts a port forward to the published port that it implements.
func publishedAs(forward datapath.PortForward) overlay.Publish {
	return overlay.Publish{Proto: forward.Proto, Port: forward.Port, Addr: forward.At, Count: forward.Count}
}

// publishedTwice returns the ports of local workloads that are also ingress ports. This happens if
// a node already published them when it joined.
func (kr kernelReader) publishedTwice(state overlay.ClusterState) (conflicts []PortConflict) {
	for _, published := range kr.hostPublishedPorts() {
		for _, forward := range published.Workloads.Ports {
			for _, s := range state.Services.All() {
				if s.IngressOn(state.NodeName(kr.node)) && slices.ContainsFunc(s.IngressPorts(), publishedAs(forward).Clashes) {
					conflicts = append(conflicts, PortConflict{
						Port:   datapath.Port{Proto: forward.Proto, Port: forward.Port},
						Target: "service " + s.Name,
					})
				}
			}
		}
	}
	return conflicts
}

// hostAddresses returns a function that reports whether an address is on one of the host's interfaces.
func hostAddresses() func(netip.Addr) bool {
	prefixes, _ := net.InterfaceAddrs()
	return func(addr netip.Addr) bool {
		return slices.ContainsFunc(prefixes, func(prefix net.Addr) bool {
			return strings.HasPrefix(prefix.String(), addr.String()+"/")
		})
	}
}

// missingAddresses returns the published ports whose address is not on any of the host's
// interfaces.
func (kr kernelReader) missingAddresses() (ports []string) {
	isHostAddress := hostAddresses()
	for _, published := range kr.hostPublishedPorts() {
		for _, forward := range slices.Concat(published.Workloads.Ports, published.Services.Ports) {
			addr := forward.At
			needsInterface := addr.IsValid() && !addr.IsUnspecified() && !addr.IsLoopback()
			if needsInterface && !isHostAddress(addr) {
				ports = append(ports, netip.AddrPortFrom(addr, forward.Port).String()+"/"+forward.Proto)
			}
		}
	}
	return ports
}

func publishedPorts(k Kernel) (out findings) {
	const name = "published ports"
	for _, c := range k.ShadowedProcesses {
		out.add(name, overlay.Warning, "",
			"port %d/%s forwards to %s, so %s, which also listens on it, is unreachable; publish another port, or move that process to another port",
			c.Port.Port, c.Port.Proto, c.Target, cmp.Or(c.Process, "a process on this host"))
	}
	for _, c := range k.TakenByProcesses {
		out.add(name, overlay.Warning, "",
			"port %d/%s of %s is in use by %s on this node; publish another port, or stop that process",
			c.Port.Port, c.Port.Proto, c.Target, cmp.Or(c.Process, "a process on this host"))
	}
	out = out.listedAs(problem.PortConflict)

	if k.ListenersErr != nil {
		out.add(name, overlay.Warning, "", "cannot check for conflicts with processes on this host: %v", k.ListenersErr)
	}
	for _, port := range k.MissingAddresses {
		out.add(name, overlay.Warning, "",
			"%s is unreachable because no interface on this host has that address; publish the port on another address, or without one",
			port)
	}
	for _, c := range k.PublishedTwice {
		out.add(name, overlay.Warning, "",
			"port %d/%s forwards to a local workload on this node, but to %s on all other nodes; publish one of them on another port",
			c.Port.Port, c.Port.Proto, c.Target)
	}

	out = out.orGood(name, "no conflicts with processes on this host")
	for _, note := range k.IPv4OnlyPorts { // not a warning, because many such hosts have no AAAA record
		out.add(name, overlay.Good, "", notePrefix+"%s", note)
	}
	return out
}
