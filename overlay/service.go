package overlay

import (
	"fmt"
	"net/netip"
	"slices"
)

// Service is a named group of endpoints in one network, as accepted by the managers. It only
// selects endpoints; it does not start workloads.
type Service struct {
	ID      ServiceID `json:"id"`
	Network NetworkID `json:"network"`
	ServiceSpec
	Created uint64 `json:"created"` // Raft index
	Updated uint64 `json:"updated"` // Raft index of its last change
	// Origin is the ID of the first row of a service that is in several networks, and has one row
	// in each.
	Origin ServiceID `json:"origin,omitempty"`
}

// ServiceSpec is the requested configuration of a service. Within a Service, all virtual IPs and
// published ports have been allocated.
type ServiceSpec struct {
	Name string       `json:"name"` // unique in its network
	Mode EndpointMode `json:"mode"`
	// VIPs has at most one virtual IP per address family. The managers allocate any that are
	// missing.
	VIPs  []netip.Addr  `json:"vips,omitempty"`
	Ports []ServicePort `json:"ports,omitempty"`
	// Selector adds the endpoints that have all of these labels to those that name the service.
	Selector map[string]string `json:"selector,omitempty"`
	Health   Health            `json:"health,omitzero"`
	Publish  []Publish         `json:"publish,omitempty"`
	Labels   map[string]string `json:"labels,omitempty"`
	Policy   Policy            `json:"policy,omitzero"`
	// Aliases are additional DNS names, in lower case and without a final dot. One that starts with "*."
	// matches the names below a domain.
	Aliases []string `json:"aliases,omitempty"`
	// External has fixed addresses outside the network, to which the names resolve. It requires
	// ModeDNSRR.
	External []netip.Addr `json:"external,omitempty"`
	// IngressNodes has the sorted names of the nodes that open the ingress ports. If it is empty, every
	// node does. A name that no member has is kept, and matches nothing.
	IngressNodes []string `json:"ingressNodes,omitempty"`
}

// EndpointMode selects what a service's DNS name resolves to.
type EndpointMode string

const (
	ModeVIP   EndpointMode = "vip"   // a virtual IP, load-balanced on the client's node
	ModeDNSRR EndpointMode = "dnsrr" // the addresses of all active backends
)

// ServicePort maps a port of a service's virtual IP to the port on which its backends listen.
type ServicePort struct {
	Name   string `json:"name,omitempty"` // for SRV records
	Proto  string `json:"proto"`          // one of Protocols
	Port   uint16 `json:"port"`
	Target uint16 `json:"target"`
}

const maxServicePorts = 64

// Validate checks the spec. Both the client and the server call it. It does not check whether
// names, addresses or ports are in use, which only the managers know.
func (s ServiceSpec) Validate() error {
	if err := ValidateName("service", s.Name); err != nil {
		return err
	}
	if err := s.validateAliases(); err != nil {
		return err
	}
	if err := s.validateExternal(); err != nil {
		return err
	}
	if err := s.validateVIPs(); err != nil {
		return err
	}
	if err := s.validatePorts(); err != nil {
		return err
	}
	if err := s.Policy.validate(); err != nil {
		return err
	}
	if err := s.validateHealth(); err != nil {
		return err
	}
	if err := ValidatePublish(s.Publish, PublishIngress, PublishLocal); err != nil {
		return err
	}
	if err := validateIngressNodes(s.IngressNodes); err != nil {
		return err
	}
	if err := validateLabels(s.Selector); err != nil {
		return err
	}
	return validateLabelsWithRoutes(s.Labels)
}

// validateVIPs checks the endpoint mode and the virtual IPs.
func (s ServiceSpec) validateVIPs() error {
	if s.Mode != ModeVIP && s.Mode != ModeDNSRR {
		return Errorf(Invalid, "unknown endpoint mode %q; use --endpoint-mode vip or dnsrr", s.Mode)
	}
	if s.Mode == ModeDNSRR && len(s.VIPs) > 0 {
		return Errorf(Invalid,
			"service %q cannot have both --endpoint-mode dnsrr and --vip; remove one of them", s.Name)
	}

	for i, vip := range s.VIPs {
		sameFamily := func(other netip.Addr) bool { return other.Is4() == vip.Is4() }
		if !vip.IsValid() || slices.ContainsFunc(s.VIPs[:i], sameFamily) {
			return Errorf(Invalid,
				"service %q has two virtual IPs of the same family; use --vip at most once per family", s.Name)
		}
	}
	return nil
}

func (s ServiceSpec) validatePorts() error {
	if len(s.Ports) > maxServicePorts {
		return Errorf(Invalid, "too many ports (%d) for service %q; use at most %d",
			len(s.Ports), s.Name, maxServicePorts)
	}

	for i, p := range s.Ports {
		if err := p.validate(); err != nil {
			return err
		}
		for _, earlier := range s.Ports[:i] {
			if p.conflictsWith(earlier) {
				return Errorf(Invalid, "ports %s and %s of service %q conflict; remove one of them", earlier, p, s.Name)
			}
		}
	}
	return nil
}

// conflictsWith reports whether two ports of one protocol have the same number or the same name.
func (p ServicePort) conflictsWith(o ServicePort) bool {
	sameName := p.Name != "" && p.Name == o.Name
	return p.Proto == o.Proto && (p.Port == o.Port || sameName)
}

func (p ServicePort) validate() error {
	if p.Name != "" {
		if err := ValidateName("port", p.Name); err != nil {
			return err
		}
	}
	if p.Port == 0 || p.Target == 0 || !slices.Contains(Protocols, p.Proto) {
		return Errorf(Invalid,
			"invalid port %s: use [NAME:]PORT[:TARGET][%s] with ports from 1 to 65535", p, ProtocolForm)
	}
	return nil
}

func (p ServicePort) String() string {
	s := fmt.Sprintf("%d:%d/%s", p.Port, p.Target, p.Proto)
	if p.Name != "" {
		s = p.Name + ":" + s
	}
	return s
}

func (s ServiceSpec) validateHealth() error {
	switch s.Health.Kind {
	case "":
		return nil
	case HealthCmd:
		return errServiceHealthCmd()
	case HealthTCP, HealthHTTP:
		hasTCPPort := slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return p.Proto == "tcp" })
		if s.Health.Port == 0 && !hasTCPPort {
			return Errorf(Invalid,
				"service %q has no TCP port for its health check; add --port or --health-port", s.Name)
		}
	}
	return s.Health.ValidateHealth()
}

func errServiceHealthCmd() error {
	return Errorf(Invalid,
		"a service's health check cannot be a command, because it would run on other hosts; use attach --health-cmd on each host")
}

// Ingress reports whether the service has an ingress port.
func (s ServiceSpec) Ingress() bool {
	return slices.ContainsFunc(s.Publish, func(p Publish) bool { return p.Mode == PublishIngress })
}

// Selects reports whether the endpoint is a backend of the service.
func (s ServiceSpec) Selects(r *Record) bool {
	if s.IsExternal() {
		return false
	}
	if r.Service == s.Name {
		return true
	}
	for k, v := range s.Selector {
		if r.Labels[k] != v {
			return false
		}
	}
	return len(s.Selector) > 0
}
