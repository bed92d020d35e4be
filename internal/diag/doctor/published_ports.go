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
)

// PortConflict is a published port that is also used by a process on the host or by a service.
type PortConflict struct {
	Port    datapath.Port
	Program string // the listening process, or "" if unknown
	Target  string // a description of what the port forwards to
}

// programsAtPorts finds host processes that listen on published ports. Those in conflicts are
// shadowed by a workload's port; those in taken take precedence over a service's port.
func (x kernelReader) programsAtPorts(f overlay.ClusterState) (conflicts, taken []PortConflict) {
	bound, _ := x.kernel.ListeningPorts()
	seen := map[overlay.ProtoPort]bool{}
	find := func(listening []datapath.Port,
		targetOf func(overlay.Publish) string,
	) (found []PortConflict) {
		for _, l := range listening {
			at := overlay.ProtoPort{Proto: l.Proto, Port: l.Port}
			to := targetOf(overlay.Publish{Proto: l.Proto, Port: l.Port, Addr: l.At})
			if to == "" || seen[at] {
				continue
			}
			seen[at] = true
			p := datapath.Port{Proto: l.Proto, Port: l.Port}
			found = append(found, PortConflict{Port: p, Program: x.kernel.ProcessOnPort(p), Target: to})
		}
		return found
	}
	for _, e := range datapath.TablesOf[datapath.PublishedPorts](x.want) {
		if e.NS != (datapath.NS{}) {
			continue
		}
		conflicts = append(conflicts, find(bound, func(own overlay.Publish) string {
			if slices.ContainsFunc(e.Workloads.Ports, func(row datapath.PortForward) bool {
				return own.Clashes(publishedAs(row))
			}) {
				return "a workload"
			}
			return ""
		})...)
		taken = append(taken, find(e.Services.Reserved, func(own overlay.Publish) string {
			for _, s := range f.Services.All() {
				if slices.ContainsFunc(s.Publish, own.Clashes) {
					return fmt.Sprintf("service %s in network %s", s.Name,
						f.Networks.At(s.Network).Name)
				}
			}
			return ""
		})...)
	}
	return conflicts, taken
}

// publishedAs converts a port forward to the published port that it implements.
func publishedAs(row datapath.PortForward) overlay.Publish {
	return overlay.Publish{Proto: row.Proto, Port: row.Port, Addr: row.At, Count: row.Count}
}

// publishedTwice returns the ports of local workloads that are also ingress ports. This happens if
// a node already published them when it joined.
func (x kernelReader) publishedTwice(f overlay.ClusterState) (conflicts []PortConflict) {
	for _, e := range datapath.TablesOf[datapath.PublishedPorts](x.want) {
		for _, row := range e.Workloads.Ports {
			p := publishedAs(row)
			for _, s := range f.Services.All() {
				if e.NS == (datapath.NS{}) && s.Ingress() &&
					slices.ContainsFunc(s.Publish, p.Clashes) {
					conflicts = append(conflicts, PortConflict{
						Port:   datapath.Port{Proto: row.Proto, Port: row.Port},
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
	all, _ := net.InterfaceAddrs()
	return func(a netip.Addr) bool {
		return slices.ContainsFunc(all, func(own net.Addr) bool { return strings.HasPrefix(own.String(), a.String()+"/") })
	}
}

// missingAddresses returns the published ports whose address is not on any of the host's
// interfaces.
func (x kernelReader) missingAddresses() (out []string) {
	isHostAddress := hostAddresses()
	for _, e := range datapath.TablesOf[datapath.PublishedPorts](x.want) {
		for _, row := range slices.Concat(e.Workloads.Ports, e.Services.Ports) {
			if e.NS == (datapath.NS{}) && row.At.IsValid() && !row.At.IsUnspecified() &&
				!row.At.IsLoopback() && !isHostAddress(row.At) {
				out = append(out, netip.AddrPortFrom(row.At, row.Port).String()+"/"+row.Proto)
			}
		}
	}
	return out
}

func publishedPorts(k Kernel) (out findings) {
	const name = "published ports"
	for _, s := range k.HiddenPrograms {
		out.add(name, overlay.Warning, "", "port %d/%s forwards to %s, so %s, which also listens on it, is unreachable; publish another port, or move that process to another port",
			s.Port.Port, s.Port.Proto, s.Target, cmp.Or(s.Program, "a process on this host"))
	}
	for _, s := range k.KeptByPrograms {
		out.add(name, overlay.Warning, "", "port %d/%s of %s is in use by %s on this node; publish another port, or stop that process",
			s.Port.Port, s.Port.Proto, s.Target, cmp.Or(s.Program, "a process on this host"))
	}
	for _, at := range k.MissingAddresses {
		out.add(name, overlay.Warning, "", "%s is unreachable because no interface on this host has that address; publish the port on another address, or without one", at)
	}
	for _, r := range k.PublishedTwice {
		out.add(name, overlay.Warning, "", "port %d/%s forwards to a local workload on this node, but to %s on all other nodes; publish one of them on another port", r.Port.Port,
			r.Port.Proto, r.Target)
	}
	return out.orGood(name, "no conflicts with processes on this host")
}
