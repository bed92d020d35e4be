package overlay

import (
	"net/netip"
	"slices"
)

const (
	// MaxMetric is the highest metric that a request can give a route.
	MaxMetric = 1 << 30

	maxStaticRoutes = 256
	maxDNSServers   = 64
)

// Routing changes the routes that a workload gets through one network.
type Routing struct {
	NoDefault bool          `json:"noDefault,omitempty"` // add no default route
	Metric    int           `json:"metric,omitempty"`    // of the default route; 0 lets heddle choose
	Static    []StaticRoute `json:"static,omitempty"`
}

// StaticRoute is a workload's route through a gateway in its subnet.
type StaticRoute struct {
	Destination netip.Prefix `json:"destination"`
	Gateway     netip.Addr   `json:"gateway"`
	Metric      int          `json:"metric,omitempty"` // 0 lets heddle choose
}

// IsZero reports whether the workload gets the usual routes.
func (r Routing) IsZero() bool { return r.Equal(Routing{}) }

// Equal reports whether r and o ask for the same routes.
func (r Routing) Equal(o Routing) bool {
	return r.NoDefault == o.NoDefault && r.Metric == o.Metric && slices.Equal(r.Static, o.Static)
}

// Validate runs the checks that do not depend on the network.
func (r Routing) Validate() error {
	if len(r.Static) > maxStaticRoutes {
		return Errorf(Invalid, "too many routes (%d); use at most %d", len(r.Static), maxStaticRoutes)
	}
	for _, route := range r.Static {
		if err := route.validate(); err != nil {
			return err
		}
	}
	return validateMetric(r.Metric)
}

func (r StaticRoute) validate() error {
	to := r.Destination
	if !to.IsValid() || to != to.Masked() || to.Addr().IsLoopback() || to.Addr().Is4In6() {
		return Errorf(Invalid, "invalid route destination %s: use a subnet such as 10.20.0.0/16", to)
	}
	if !r.Gateway.IsValid() || r.Gateway.IsUnspecified() || r.Gateway.Zone() != "" || r.Gateway.Is4() != to.Addr().Is4() {
		return Errorf(Invalid, "invalid gateway for the route to %s: use an address of the same family", to)
	}
	return validateMetric(r.Metric)
}

func validateMetric(metric int) error {
	if metric < 0 || metric > MaxMetric {
		return Errorf(Invalid, "invalid route metric %d: must be between 0 and %d", metric, MaxMetric)
	}
	return nil
}

// DNSServers are the servers that resolve a container's external names in place of the host's
// resolvers, by where its engine has them configured.
type DNSServers struct {
	Engine    []netip.Addr `json:"engine,omitempty"` // for all containers
	Container []netip.Addr `json:"container,omitempty"`
	Network   []netip.Addr `json:"network,omitempty"` // used only if there are no others
}

// Effective returns the servers to query, in order.
func (s DNSServers) Effective() []netip.Addr {
	if own := slices.Concat(s.Engine, s.Container); len(own) > 0 {
		return own
	}
	return s.Network
}

// Validate checks the addresses and their number.
func (s DNSServers) Validate() error {
	all := slices.Concat(s.Engine, s.Container, s.Network)
	if len(all) > maxDNSServers {
		return Errorf(Invalid, "too many DNS servers (%d); use at most %d", len(all), maxDNSServers)
	}
	if slices.Contains(all, netip.Addr{}) {
		return Errorf(Invalid, "a DNS server has no address; use an IP address such as 10.20.0.5")
	}
	return nil
}

func (r AttachRequest) validateRuntimeOptions() error {
	hasOptions := !r.Routing.IsZero() || len(r.DNSServers.Effective()) > 0
	if hasOptions && (r.Host || r.Tap.Name != "" || r.IsDevice()) {
		return Errorf(Invalid, "cannot set routes or DNS servers for a host, a virtual machine or a device; omit them")
	}
	if err := r.Routing.Validate(); err != nil {
		return err
	}
	return r.DNSServers.Validate()
}
