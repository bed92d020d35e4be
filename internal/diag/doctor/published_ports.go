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

// PortConflict is a program of the host that listens at a published port, which leads elsewhere.
type PortConflict struct {
	Port    datapath.Port
	Program string // "" where it can't be told
	Leads   string // to what, as people call it
}

// programsAtPorts finds programs of the host that listen at ports of its workloads, and kept those
// that have a service's port here.
func (x kernelReader) programsAtPorts(f overlay.Facts) (out, kept []PortConflict) {
	bound, _ := x.kernel.Bound()
	seen := map[overlay.ProtoPort]bool{}
	find := func(listening []datapath.Port,
		leads func(overlay.Publish) string,
	) (found []PortConflict) {
		for _, l := range listening {
			at := overlay.ProtoPort{Proto: l.Proto, Port: l.Port}
			to := leads(overlay.Publish{Proto: l.Proto, Port: l.Port, Addr: l.At})
			if to == "" || seen[at] {
				continue
			}
			seen[at] = true
			p := datapath.Port{Proto: l.Proto, Port: l.Port}
			found = append(found, PortConflict{Port: p, Program: x.kernel.Program(p), Leads: to})
		}
		return found
	}
	for _, e := range x.want.PublishedPorts {
		if e.NS != (datapath.NS{}) {
			continue
		}
		out = append(out, find(bound, func(own overlay.Publish) string {
			if slices.ContainsFunc(e.Workloads.Ports, func(row datapath.PortForward) bool {
				return own.Clashes(publishedAs(row))
			}) {
				return "a workload"
			}
			return ""
		})...)
		kept = append(kept, find(e.Services.Kept, func(own overlay.Publish) string {
			for _, s := range f.Services.All() {
				if slices.ContainsFunc(s.Publish, own.Clashes) {
					return fmt.Sprintf("the service %s of network %s", s.Name,
						f.Networks.At(s.Network).Name)
				}
			}
			return ""
		})...)
	}
	return out, kept
}

// publishedAs is a port of the host as it is published.
func publishedAs(row datapath.PortForward) overlay.Publish {
	return overlay.Publish{Proto: row.Proto, Port: row.Port, Addr: row.At, Count: row.Count}
}

// publishedTwice are ports that workloads of this node have had before the cluster published a
// service there: so a node may join with them.
func (x kernelReader) publishedTwice(f overlay.Facts) (out []PortConflict) {
	for _, e := range x.want.PublishedPorts {
		for _, row := range e.Workloads.Ports {
			p := publishedAs(row)
			for _, s := range f.Services.All() {
				if e.NS == (datapath.NS{}) && s.Ingress() &&
					slices.ContainsFunc(s.Publish, p.Clashes) {
					out = append(out, PortConflict{
						Port:  datapath.Port{Proto: row.Proto, Port: row.Port},
						Leads: "the service " + s.Name,
					})
				}
			}
		}
	}
	return out
}

// missingAddresses are the published ports at addresses that no link of the host has, now.
func (x kernelReader) missingAddresses() (out []string) {
	has, _ := net.InterfaceAddrs()
	for _, e := range x.want.PublishedPorts {
		for _, row := range slices.Concat(e.Workloads.Ports, e.Services.Ports) {
			held := func(a net.Addr) bool {
				return strings.HasPrefix(a.String(), row.At.String()+"/")
			}
			if e.NS == (datapath.NS{}) && row.At.IsValid() && !row.At.IsUnspecified() &&
				!row.At.IsLoopback() && !slices.ContainsFunc(has, held) {
				out = append(out, netip.AddrPortFrom(row.At, row.Port).String()+"/"+row.Proto)
			}
		}
	}
	return out
}

func publishedPorts(k Kernel) (out findings) {
	const name = "published ports"
	for _, s := range k.HiddenPrograms {
		out.add(name, overlay.Warning, "", "port %d/%s leads to %s, so that nobody reaches %s, which listens there too; publish another port, or have it listen at another",
			s.Port.Port, s.Port.Proto, s.Leads, cmp.Or(s.Program, "a program of this host"))
	}
	for _, s := range k.KeptByPrograms {
		out.add(name, overlay.Warning, "", "port %d/%s of %s stays with %s on this node; publish another port, or end that program",
			s.Port.Port, s.Port.Proto, s.Leads, cmp.Or(s.Program, "a program of this host"))
	}
	for _, at := range k.MissingAddresses {
		out.add(name, overlay.Warning, "", "nobody reaches %s, since no link of this host has the address; publish the port at another, or at none", at)
	}
	for _, r := range k.PublishedTwice {
		out.add(name, overlay.Warning, "", "port %d/%s leads to a workload of this node here, and by all other nodes to %s; publish one of them at another port", r.Port.Port,
			r.Port.Proto, r.Leads)
	}
	return out.orGood(name, "no program of this host listens at one")
}
