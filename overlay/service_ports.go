package overlay

import (
	"cmp"
	"slices"
)

// AnyPort as the Port and Target of a ServicePort forwards every port that has no entry of its own
// to the same port of a backend. It is derived by [ServiceSpec.VirtualPorts] and never stored.
const AnyPort = 0

// maxImpliedPorts bounds the entries that published ports of one protocol add to a virtual IP. Each
// costs a kernel map entry for every backend.
const maxImpliedPorts = 256

// VirtualPorts returns the ports that the service's virtual IPs forward: the declared ports, then
// the targets of the published ports. A service that declares no port forwards all ports, and so
// does a protocol with more than maxImpliedPorts published targets.
func (s ServiceSpec) VirtualPorts() []ServicePort {
	ports := slices.Clone(s.Ports)
	for _, proto := range Protocols {
		implied := s.impliedPorts(proto)
		if len(s.Ports) == 0 || len(implied) > maxImpliedPorts {
			implied = []ServicePort{{Proto: proto, Port: AnyPort, Target: AnyPort}}
		}
		ports = append(ports, implied...)
	}
	return ports
}

// impliedPorts returns the published targets of a protocol that are not declared ports. It stops
// once there are more than maxImpliedPorts.
func (s ServiceSpec) impliedPorts(proto string) (implied []ServicePort) {
	seen := map[uint16]bool{}
	for _, p := range s.Ports {
		if p.Proto == proto {
			seen[p.Port] = true
		}
	}

	for _, p := range s.Publish {
		if p.Proto != proto {
			continue
		}
		for i := 0; i < p.Size() && len(implied) <= maxImpliedPorts; i++ {
			if port := p.Target + uint16(i); !seen[port] {
				seen[port] = true
				implied = append(implied, ServicePort{Proto: proto, Port: port, Target: port})
			}
		}
	}
	return implied
}

// KnownPorts returns the ports on which the backends are known to listen: the declared ports, then
// the targets of the published ports. Long ranges are truncated.
func (s ServiceSpec) KnownPorts() []ServicePort {
	ports := slices.Clone(s.Ports)
	for _, proto := range Protocols {
		ports = append(ports, s.impliedPorts(proto)...)
	}
	return ports
}

// ProbePort returns the port that the service's health checks use, or 0 if there is none.
func (s ServiceSpec) ProbePort() uint16 { return cmp.Or(s.Health.Port, firstTCP(s.KnownPorts())) }

// WithProbePort returns the spec with an explicit health check port if only a published port
// supplies one. Older nodes look at the declared ports only, and would not probe at all.
func (s ServiceSpec) WithProbePort() ServiceSpec {
	if s.Health.Kind != "" && firstTCP(s.Ports) == 0 {
		s.Health.Port = s.ProbePort()
	}
	return s
}

// firstTCP returns the target of the first TCP port, or 0.
func firstTCP(ports []ServicePort) uint16 {
	for _, p := range ports {
		if p.Proto == "tcp" {
			return p.Target
		}
	}
	return 0
}
