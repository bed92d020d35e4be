package datapathtest

import (
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

// Publish is like WithEgress, but also forwards each port to port Target of the local endpoints
// listed in Endpoints.
func (o Overlay) Publish(ports ...Published) datapath.Config {
	c := o.WithEgress()
	inner := datapath.PublishedPorts{
		NS: o.NS(), Owner: datapath.Owner(o.ID), From: "up0", Bridge: "br0",
		BackendPrefixes: []netip.Prefix{
			netip.MustParsePrefix("10.64.0.0/16"), netip.MustParsePrefix("fd00:64::/64"),
		},
	}
	host := datapath.PublishedPorts{
		Owner: "publish", BackendPrefixes: []netip.Prefix{c.Egress.Pool4, c.Egress.Pool6},
	}

	for _, p := range ports {
		for _, near := range []netip.Addr{
			netip.MustParseAddr("169.254.128.1"), netip.MustParseAddr("fd68::1"),
		} {
			if p.At.IsValid() && p.At.Is4() != near.Is4() {
				continue
			}
			in := datapath.PortForward{Proto: p.Proto, At: near, Port: p.Port, Count: p.Count}
			for _, n := range p.Endpoints {
				e := Endpoint{N: n}
				ip, gateway := e.IPv4(), netip.MustParseAddr("10.64.255.254")
				if near.Is6() {
					ip, gateway = e.IPv6(), netip.MustParseAddr("fd00:64::ffff")
				}
				in.To = append(in.To, datapath.Backend{At: netip.AddrPortFrom(ip, p.Target)})
				if p.ForceSNAT {
					inner.Workloads.Sources = append(inner.Workloads.Sources,
						datapath.SNAT{Backend: ip, Source: gateway})
				}
			}

			inner.Workloads.Ports = append(inner.Workloads.Ports, in)
			host.Workloads.Ports = append(host.Workloads.Ports, datapath.PortForward{
				Proto: p.Proto, At: p.At, Port: p.Port, Count: p.Count,
				To: []datapath.Backend{{At: netip.AddrPortFrom(near, p.Port)}},
			})
		}
	}

	c.Tables = append(c.Tables, inner, host)
	return c
}

// Published is a published host port.
type Published struct {
	Proto        string
	At           netip.Addr
	Port, Target uint16
	Count        uint16 // of a range
	Endpoints    []int
	ForceSNAT    bool // translate the source to the gateway's address
}

// publishedPorts tests that workload and service ports are updated independently.
func publishedPorts(t *testing.T, e Env) []step {
	o := sample(e.Workload(t, "a"), e.Workload(t, "b"))
	few := []Published{{Proto: "tcp", Port: 8080, Target: 80, Endpoints: []int{1}}}
	many := append(few, Published{Proto: "udp", Port: 8080, Target: 80, Endpoints: []int{1, 2}}, Published{
		Proto: "tcp", At: o.Local, Port: 8081, Target: 80, Endpoints: []int{2}, ForceSNAT: true,
	})
	published := o.Publish(many...)
	both := o.Publish(many...)
	EditTables(&both, func(p *datapath.PublishedPorts) { p.Services = p.Workloads })

	steps := []step{
		{name: "without ports", want: o.WithEgress()},
		{name: "ports", want: published},
		{name: "unchanged", want: published, ops: -1},
		{name: "fewer ports", want: o.Publish(few...), ops: 2},
		{name: "services", want: both},
	}
	for _, ns := range []datapath.NS{{}, o.NS()} {
		steps = append(steps, step{
			name: "without its rules",
			drift: []datapath.Op{
				Remove(datapath.PublishedPorts{NS: ns}),
			}, want: both, ops: 1,
		})
	}
	return append(steps,
		step{name: "no services", want: o.Publish(few...), ops: 2},
		step{name: "no ports", want: o.Publish(), ops: 2},
		step{name: "none at all", want: o.WithEgress(), ops: -1},
		step{name: "empty", want: datapath.Config{}})
}
