package overlay

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
)

// Publish is a port of hosts that leads to a port of workloads, or a range of them that
// leads to as many.
type Publish struct {
	// of the host; zero is all of them, 0.0.0.0 or :: all of a family
	Addr netip.Addr `json:"addr,omitzero"`
	// 0: whoever decides chooses a free one of DynamicPorts
	Port   uint16      `json:"port,omitempty"`
	Target uint16      `json:"target"`
	Proto  string      `json:"proto"`          // one of Protocols
	Mode   PublishMode `json:"mode,omitempty"` // of a service's; a workload's are local
	// of a range: so many ports from Port on lead to as many from Target on; 0 is one
	Count uint16 `json:"count,omitempty"`
}

// PublishMode is on which hosts a service's port is.
type PublishMode string

const (
	PublishIngress PublishMode = "ingress" // every node, wherever the backends are
	// nodes where a backend runs; the client's address is kept
	PublishLocal PublishMode = "local"
)

// FirstDynamicPort and LastDynamicPort bound the published ports that are chosen where none is
// named, as Docker does.
const (
	FirstDynamicPort = 30000
	LastDynamicPort  = 32767
)

// maxPublish bounds the entries of a service or an endpoint. A range is one.
const maxPublish = 256

// Protocols are those that ports may have.
var Protocols = []string{"tcp", "udp", "sctp"}

// ProtocolForm is how a port's protocol is written.
const ProtocolForm = "/tcp|udp|sctp"

// Size is how many ports there are.
func (p Publish) Size() int { return max(1, int(p.Count)) }

// Last is the last of the host's ports.
func (p Publish) Last() uint16 { return p.Port + uint16(p.Size()-1) }

// Has says whether a port of the host is among them.
func (p Publish) Has(port uint16) bool { return p.Port != 0 && p.Port <= port && port <= p.Last() }

// Part is a range of size ports in p, behind its first skip ones.
func (p Publish) Part(skip, size int) Publish {
	if p.Port != 0 {
		p.Port += uint16(skip)
	}
	p.Target += uint16(skip)
	if p.Count = uint16(size); size == 1 {
		p.Count = 0
	}
	return p
}

// Ranges are the same ports with those that are in a row as one entry. Ports that are still to be
// chosen stay apart.
func Ranges(ports []Publish) (out []Publish) {
	for _, p := range ports {
		p = p.Part(0, p.Size())
		if n := len(out) - 1; n >= 0 && p.Port != 0 {
			if whole := out[n].Part(0, out[n].Size()+p.Size()); whole.Part(out[n].Size(),
				p.Size()) == p {
				out[n] = whole
				continue
			}
		}
		out = append(out, p)
	}
	return out
}

// Singly are the same ports one by one, as builds below the sixth feature level read them. More
// than those took stay ranges.
func Singly(ports []Publish) (out []Publish) {
	size := 0
	for _, p := range ports {
		size += p.Size()
	}
	if size > maxPublish {
		return ports
	}
	for _, p := range ports {
		for i := range p.Size() {
			out = append(out, p.Part(i, 1))
		}
	}
	return out
}

// PortsLevel is the feature level with which ranges, SCTP, and ports of all nodes at the addresses
// of one family came in.
const PortsLevel = 6

// NewPorts says whether ports of a service are such as builds below PortsLevel can't read, and what
// they do, for people.
func NewPorts(own []ServicePort, published []Publish) (doing string, is bool) {
	is = slices.ContainsFunc(own, func(p ServicePort) bool { return p.Proto == "sctp" }) ||
		slices.ContainsFunc(published, func(p Publish) bool {
			return p.Size() > 1 || p.Proto == "sctp" || p.Mode == PublishIngress && p.Addr.IsValid()
		})
	return "publishing more than 256 ports in a row, by SCTP, or on every node at the addresses of one family", is
}

// ValidatePublish checks published ports. modes are those that they may have.
func ValidatePublish(ports []Publish, modes ...PublishMode) error {
	if len(ports) > maxPublish {
		return Errorf(Invalid, "%d published ports are too many; use at most %d, or ranges as 8080-8480:80-480", len(ports), maxPublish)
	}
	for i, p := range ports {
		last := p.Size() - 1
		switch {
		case p.Target == 0 || !slices.Contains(Protocols, p.Proto) ||
			int(p.Target)+last > math.MaxUint16 || int(p.Port)+last > math.MaxUint16:
			return Errorf(Invalid,
				"published port %s is not valid; write [IP:]PORT:TARGET[%s] with ports of 1 to 65535", p, ProtocolForm)
		case !slices.Contains(modes, p.Mode):
			return Errorf(Invalid, "publish mode %q is unknown; use mode=ingress or mode=local",
				p.Mode)
		case p.Mode == PublishIngress && p.Addr.IsValid() && !p.Addr.IsUnspecified():
			return Errorf(Invalid, "published port %s names an address of one host, and ingress is on every node; use mode=local", p)
		}
		for _, o := range ports[:i] {
			if p.Clashes(o) {
				return Errorf(Invalid, "port %d/%s is published twice; drop one of them",
					max(p.Port, o.Port), p.Proto)
			}
		}
	}
	return nil
}

// Clashes says whether two can't be on one host.
func (p Publish) Clashes(o Publish) bool {
	return p.Port != 0 && o.Port != 0 && p.Port <= o.Last() && o.Port <= p.Last() &&
		p.Proto == o.Proto && (p.covers(o.Addr) || o.covers(p.Addr))
}

// covers says whether the port is at an address, or at some of those that it stands for.
func (p Publish) covers(a netip.Addr) bool {
	return !p.Addr.IsValid() || p.Addr == a || p.Addr.IsUnspecified() && p.Addr.Is4() == a.Is4()
}

// String is as people type it.
func (p Publish) String() string {
	s := PortRange(p.Port, p.Size()) + ":" + PortRange(p.Target, p.Size()) + "/" + p.Proto
	switch {
	case p.Addr.Is6():
		s = "[" + p.Addr.String() + "]:" + s
	case p.Addr.IsValid():
		s = p.Addr.String() + ":" + s
	}
	return s
}

// PortRange is 80, or 80-82.
func PortRange(first uint16, size int) string {
	if size <= 1 {
		return fmt.Sprint(first)
	}
	return fmt.Sprintf("%d-%d", first, int(first)+size-1)
}

// Follow are published ports with the targets at which workloads listen. One whose target is no
// workload's port, but a port of the service's own addresses, leads where that leads.
func (s ServiceSpec) Follow() (out []Publish) {
	for _, p := range s.Publish {
		var at []int // places in the range of those that lead elsewhere
		for _, own := range s.Ports {
			if i := int(own.Port) - int(p.Target); own.Proto == p.Proto && 0 <= i && i < p.Size() &&
				!s.listens(p.Proto, own.Port) {
				at = append(at, i)
			}
		}
		slices.Sort(at)
		done := 0
		for _, i := range at {
			if i > done {
				out = append(out, p.Part(done, i-done))
			}
			one := p.Part(i, 1)
			one.Target = s.Ports[slices.IndexFunc(s.Ports, func(own ServicePort) bool {
				return own.Proto == p.Proto && own.Port == one.Target
			})].Target
			out = append(out, one)
			done = i + 1
		}
		if done < p.Size() {
			out = append(out, p.Part(done, p.Size()-done))
		}
	}
	return out
}

// listens says whether a port of the service leads to a port of its workloads.
func (s ServiceSpec) listens(proto string, port uint16) bool {
	return slices.ContainsFunc(s.Ports,
		func(p ServicePort) bool { return p.Proto == proto && p.Target == port })
}
