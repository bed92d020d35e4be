package overlay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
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
	// in each. Level 8.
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

// Health is a health check, run by the endpoint's own node. The zero value disables it, so that
// every attached endpoint is healthy.
type Health struct {
	Kind     HealthKind    `json:"kind"`
	Port     uint16        `json:"port,omitempty"` // default: the first TCP port's target
	Path     string        `json:"path,omitempty"` // for HealthHTTP
	Command  string        `json:"command,omitempty"`
	Interval time.Duration `json:"interval"` // measured between the ends of checks
	Timeout  time.Duration `json:"timeout"`
	Rise     int           `json:"rise"` // consecutive successes to become healthy
	Fall     int           `json:"fall"` // consecutive failures to become unhealthy
	// Proxied makes an HTTP check start with a PROXY header. It is derived from the service's
	// Policy.
	Proxied bool `json:"-"`
}

// HealthKind is the type of a health check.
type HealthKind string

const (
	HealthTCP  HealthKind = "tcp"  // the port accepts a connection
	HealthHTTP HealthKind = "http" // a GET returns status 200 to 399
	// HealthCmd runs a command on the endpoint's node and expects exit status 0. Services cannot
	// use it.
	HealthCmd HealthKind = "cmd"
)

// DefaultHealth returns h with defaults for the fields that are not set.
func (h Health) DefaultHealth() Health {
	if h.Kind == "" {
		return Health{}
	}
	if h.Interval == 0 {
		h.Interval = 500 * time.Millisecond
	}
	if h.Timeout == 0 {
		h.Timeout = 500 * time.Millisecond
	}
	if h.Rise == 0 {
		h.Rise = 1
	}
	if h.Fall == 0 {
		h.Fall = 2
	}
	return h
}

// Health states, as published in Record.Health. An endpoint without a state is healthy.
const (
	HealthStarting  = "starting" // has not passed a check yet
	HealthHealthy   = "healthy"
	HealthUnhealthy = "unhealthy" // followed by a colon and the cause
	// HealthLeaving means that the endpoint is being detached. It receives no new connections, but
	// established ones continue.
	HealthLeaving = "leaving"
)

// SplitHealth splits Record.Health into the state and its detail.
func SplitHealth(health string) (state, detail string) {
	state, detail, _ = strings.Cut(health, ": ")
	return state, detail
}

const maxServicePorts = 64

// Validate checks the spec. Both the client and the server call it. It does not check whether
// names, addresses or ports are in use, which only the managers know.
func (s ServiceSpec) Validate() error {
	if err := ValidateName("service", s.Name); err != nil {
		return err
	}
	switch s.Mode {
	case ModeVIP:
	case ModeDNSRR:
		if len(s.VIPs) > 0 {
			return Errorf(Invalid,
				"service %q cannot have both --endpoint-mode dnsrr and --vip; remove one of them", s.Name)
		}
	default:
		return Errorf(Invalid, "unknown endpoint mode %q; use --endpoint-mode vip or dnsrr",
			s.Mode)
	}
	for i, a := range s.VIPs {
		if !a.IsValid() ||
			slices.ContainsFunc(s.VIPs[:i], func(b netip.Addr) bool { return a.Is4() == b.Is4() }) {
			return Errorf(Invalid,
				"service %q has two virtual IPs of the same family; use --vip at most once per family", s.Name)
		}
	}
	if len(s.Ports) > maxServicePorts {
		return Errorf(Invalid, "too many ports (%d) for service %q; use at most %d", len(s.Ports),
			s.Name, maxServicePorts)
	}
	for i, p := range s.Ports {
		if err := p.validate(); err != nil {
			return err
		}
		for _, o := range s.Ports[:i] {
			if o.Proto == p.Proto && o.Port == p.Port ||
				p.Name != "" && o.Name == p.Name && o.Proto == p.Proto {
				return Errorf(Invalid, "ports %s and %s of service %q conflict; remove one of them", o,
					p, s.Name)
			}
		}
	}
	if err := s.Policy.validate(); err != nil {
		return err
	}
	if err := s.Health.validate(s); err != nil {
		return err
	}
	if err := ValidatePublish(s.Publish, PublishIngress, PublishLocal); err != nil {
		return err
	}
	if err := validateLabels(s.Selector); err != nil {
		return err
	}
	return validateLabels(s.Labels)
}

func (p ServicePort) validate() error {
	if p.Name != "" {
		if err := ValidateName("port", p.Name); err != nil {
			return err
		}
	}
	if p.Port == 0 || p.Target == 0 || !slices.Contains(Protocols, p.Proto) {
		return Errorf(Invalid, "invalid port %s: use [NAME:]PORT[:TARGET][%s] with ports from 1 to 65535", p, ProtocolForm)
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

func (h Health) validate(s ServiceSpec) error {
	switch h.Kind {
	case "":
		return nil
	case HealthCmd:
		return errServiceHealthCmd()
	case HealthTCP, HealthHTTP:
		if h.Port == 0 &&
			!slices.ContainsFunc(s.Ports, func(p ServicePort) bool { return p.Proto == "tcp" }) {
			return Errorf(Invalid,
				"service %q has no TCP port for its health check; add --port or --health-port", s.Name)
		}
	}
	return h.ValidateHealth()
}

func errServiceHealthCmd() error {
	return Errorf(Invalid,
		"a service's health check cannot be a command, because it would run on other hosts; use attach --health-cmd on each host")
}

// ValidateHealth runs the checks that are common to services and endpoints.
func (h Health) ValidateHealth() error {
	switch h.Kind {
	case HealthTCP, HealthCmd:
	case HealthHTTP:
		if !strings.HasPrefix(h.Path, "/") || len(h.Path) > 1024 ||
			strings.ContainsAny(h.Path, " \r\n\t") {
			return Errorf(Invalid, "invalid health check path %.40q: use http:/path", h.Path)
		}
	default:
		return Errorf(Invalid, "unknown health check %q; use tcp or http:/path", h.Kind)
	}
	d := h.DefaultHealth()
	switch {
	case len(h.Command) > 4096:
		return Errorf(Invalid, "health check command is too long (%d characters); use at most 4096",
			len(h.Command))
	case d.Interval < 100*time.Millisecond || d.Interval > time.Hour ||
		d.Timeout < 10*time.Millisecond || d.Timeout > time.Minute:
		return Errorf(Invalid, "invalid health check interval %s or timeout %s: the interval must be 100ms to 1h, and the timeout 10ms to 1m", d.Interval, d.Timeout)
	case d.Rise < 1 || d.Rise > 100 || d.Fall < 1 || d.Fall > 100:
		return Errorf(Invalid, "invalid health check thresholds %d and %d: each must be between 1 and 100", d.Rise,
			d.Fall)
	}
	return nil
}

// Ingress reports whether the service has an ingress port.
func (s ServiceSpec) Ingress() bool {
	return slices.ContainsFunc(s.Publish, func(p Publish) bool { return p.Mode == PublishIngress })
}

// Selects reports whether the endpoint is a backend of the service.
func (s ServiceSpec) Selects(r *Record) bool {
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
