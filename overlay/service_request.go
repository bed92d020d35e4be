package overlay

import (
	"slices"
	"strings"
)

// ServiceRequest asks for a service.
type ServiceRequest struct {
	Network string `json:"network"` // name, ID or the beginning of an ID
	ServiceSpec
}

// ProtoPort is a port of one protocol, or a range of them.
type ProtoPort struct {
	Proto string `json:"proto"` // one of Protocols
	Port  uint16 `json:"port"`
	Count uint16 `json:"count,omitempty"` // of a range: so many from Port on; 0 is one
}

func (p ProtoPort) String() string { return PortRange(p.Port, int(p.Count)) + "/" + p.Proto }

// ServiceUpdate changes what can change in a service. Its name, mode and addresses stay. What is
// dropped goes before the rest comes, so that both together replace.
type ServiceUpdate struct {
	Ports     []ServicePort `json:"ports,omitempty"`     // to add
	DropPorts []ProtoPort   `json:"dropPorts,omitempty"` // to take away
	Publish   []Publish     `json:"publish,omitempty"`   // to add
	// to take away, by the port of the hosts
	DropPublish []ProtoPort `json:"dropPublish,omitempty"`
	// instead of the old; nil leaves that, an empty one selects nothing
	Selector map[string]string `json:"selector,omitzero"`
	// instead of the old; nil leaves that, a zero one ends the probes
	Health     *Health           `json:"health,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`     // to set
	DropLabels []string          `json:"dropLabels,omitempty"` // to take away
	// to be in too, with an address of its own in each, and to be in no more: names or IDs; level 8
	Networks     []NetworkID  `json:"networks,omitempty"`
	DropNetworks []NetworkID  `json:"dropNetworks,omitempty"`
	Policy       PolicyUpdate `json:"policy,omitzero"`
}

// Moves says whether the service changes networks.
func (u ServiceUpdate) Moves() bool { return len(u.Networks)+len(u.DropNetworks) > 0 }

// Validate checks an update before it is sent and again where it arrives. Whether it fits the
// service is found by Apply.
func (u ServiceUpdate) Validate() error {
	if len(u.Ports)+len(u.DropPorts)+len(u.Publish)+len(u.DropPublish)+len(u.Labels)+
		len(u.DropLabels) == 0 && u.Selector == nil && u.Health == nil && !u.Moves() &&
		u.Policy.IsZero() {
		return Errorf(Invalid,
			"the update of the service changes nothing; say what it should change")
	}
	for _, p := range u.Ports {
		if err := p.validate(); err != nil {
			return err
		}
	}
	if u.Health != nil && u.Health.Kind == HealthCmd {
		return commandHealth()
	}
	if u.Health != nil && u.Health.Kind != "" {
		if err := u.Health.ValidateHealth(); err != nil {
			return err
		}
	}
	if err := ValidatePublish(u.Publish, PublishIngress, PublishLocal); err != nil {
		return err
	}
	if err := u.Policy.Apply(Policy{}).validate(); err != nil {
		return err
	}
	if err := validateLabels(u.Selector); err != nil {
		return err
	}
	return validateLabels(u.Labels)
}

// Apply is the spec after the update, checked. The old one is left as it is.
func (u ServiceUpdate) Apply(s ServiceSpec) (ServiceSpec, error) {
	s.Ports, s.Publish = slices.Clone(s.Ports), slices.Clone(s.Publish)
	for _, d := range u.DropPorts {
		n := len(s.Ports)
		s.Ports = slices.DeleteFunc(s.Ports,
			func(p ServicePort) bool { return ProtoPort{Proto: p.Proto, Port: p.Port} == d })
		if len(s.Ports) == n {
			return s, Errorf(NotFound,
				"service %q has no port %d/%s; `heddle service inspect %s` lists its ports", s.Name,
				d.Port, d.Proto, s.Name)
		}
	}
	for _, d := range u.DropPublish {
		missing := false
		if s.Publish, missing = d.cut(s.Publish); missing {
			return s, Errorf(NotFound,
				"service %q does not publish port %s; `heddle service inspect %s` lists what it does", s.Name, d, s.Name)
		}
	}
	s.Ports, s.Publish = append(s.Ports, u.Ports...), append(s.Publish, u.Publish...)
	s.Policy = u.Policy.Apply(s.Policy)
	if u.Selector != nil {
		s.Selector = u.Selector
	}
	if u.Health != nil {
		s.Health = *u.Health
	}
	if len(s.Selector) == 0 {
		s.Selector = nil
	}
	var err error
	if s.Labels, err = Relabelled(s.Labels, u.DropLabels, u.Labels); err != nil {
		return s, err
	}
	return s, s.Validate()
}

// SinglePorts is [Singly] for ports that are taken away.
func SinglePorts(ports []ProtoPort) (out []ProtoPort) {
	for _, p := range ports {
		for i := range max(1, int(p.Count)) {
			if len(out) == maxPublish {
				return ports
			}
			out = append(out, ProtoPort{Proto: p.Proto, Port: p.Port + uint16(i)})
		}
	}
	return out
}

// cut takes ports out of published ones, also out of the middle of a range. missing says that not
// all of them were there.
func (p ProtoPort) cut(from []Publish) (left []Publish, missing bool) {
	first, last := int(p.Port), int(p.Port)+max(1, int(p.Count))-1
	found := map[int]bool{}
	for _, have := range from {
		begin, end := max(first, int(have.Port)), min(last, int(have.Last()))
		if have.Proto != p.Proto || begin > end {
			left = append(left, have)
			continue
		}
		for port := begin; port <= end; port++ {
			found[port] = true
		}
		if before := begin - int(have.Port); before > 0 {
			left = append(left, have.Part(0, before))
		}
		if behind := int(have.Last()) - end; behind > 0 {
			left = append(left, have.Part(have.Size()-behind, behind))
		}
	}
	return left, len(found) <= last-first
}

// ServiceName is what a service is found by.
type ServiceName struct {
	ID        ServiceID
	Name      string
	NetworkID NetworkID
	Network   string // its name
}

// FindService resolves ref among services: NETWORK/NAME, NAME where only one network has it, an
// ID, or a unique prefix of an ID.
func FindService[T any](ref string, all []T, name func(T) ServiceName) (T, error) {
	var zero T
	if network, own, qualified := strings.Cut(ref, "/"); qualified {
		for _, s := range all {
			if n := name(s); n.Name == own &&
				(n.Network == network || string(n.NetworkID) == network) {
				return s, nil
			}
		}
		return zero, Errorf(NotFound,
			"there is no service %q in network %q; `heddle service ls` lists what there is", own,
			network)
	}
	var in []string
	for _, s := range all {
		if n := name(s); n.Name == ref {
			in = append(in, n.Network+"/"+n.Name)
		}
	}
	if len(in) > 1 {
		slices.Sort(in)
		return zero, Errorf(Invalid,
			"%d networks have a service %q; write NETWORK/NAME, which is one of %s", len(in), ref,
			strings.Join(in, ", "))
	}
	return Find("service", ref, all,
		func(s T) (string, string) { n := name(s); return string(n.ID), n.Name })
}
