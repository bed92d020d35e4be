package overlay

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

const (
	// MinVNI and MaxVNI bound the VNIs that heddle allocates. They cover the upper half of the
	// 24-bit range (RFC 7348), which leaves the lower half to other users of the host's VXLAN port.
	MinVNI = 1 << 23
	MaxVNI = 1<<24 - 1

	DriverOverlay = "overlay" // a VXLAN network that spans nodes
	DriverBridge  = "bridge"  // a bridge on one node
	DriverHost    = "host"    // the host's own network namespace
	DriverNone    = "none"    // a namespace with only a loopback interface
	DriverMacvlan = "macvlan" // the segment of a host interface
	DriverIPvlan  = "ipvlan"  // like macvlan, but sharing the parent's MAC

	ScopeCluster = "cluster" // the network is defined on the managers
	ScopeNode    = "node"    // the network is defined on one node

	minOverlayMTU = 1280 // RFC 8200, section 5
	maxOverlayMTU = 65485
)

// Subnet is one IP subnet of a network.
type Subnet struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway netip.Addr   `json:"gateway"` // anycast address on every participant's bridge
	// Range is the part of Prefix that leases are allocated from. The default is all of it.
	Range netip.Prefix          `json:"range,omitzero"`
	Aux   map[string]netip.Addr `json:"aux,omitempty"` // addresses that are never leased
}

// NetworkSpec is the requested configuration of a network.
type NetworkSpec struct {
	Name   string `json:"name"`
	Driver string `json:"driver"`
	IPv4   bool   `json:"ipv4"` // the subnet comes from the pool if Subnets has none
	IPv6   bool   `json:"ipv6"`
	// Subnets are the network's subnets. A subnet's gateway defaults to its first usable address.
	Subnets   []Subnet          `json:"subnets,omitempty"`
	Internal  bool              `json:"internal,omitempty"`
	Encrypted bool              `json:"encrypted,omitempty"` // encrypt inter-node traffic; level 3
	Labels    map[string]string `json:"labels,omitempty"`
	Options   map[string]string `json:"options,omitempty"`
	// Shared gives cluster scope to a network with a node-local driver. Each node creates its own
	// instance of the network, and addresses are unique across all of them. Level 5.
	Shared  bool    `json:"shared,omitempty"`
	Parents Parents `json:"parents,omitempty"` // for a shared network; level 5
	IPAM    IPAM    `json:"ipam,omitzero"`     // for a node-local network
	// Allow lists the additional addresses that workloads can be allowed to use. Level 6.
	Allow Allowance `json:"allow,omitzero"`
}

// IPAM selects the driver that allocates a network's subnets and addresses.
type IPAM struct {
	// Driver is the name of a Docker IPAM plugin, or empty for heddle's own allocator.
	Driver  string            `json:"driver"`
	Options map[string]string `json:"options,omitempty"`
}

// Network is a NetworkSpec that the managers have accepted.
type Network struct {
	ID NetworkID `json:"id"`
	NetworkSpec
	VNI     uint32 `json:"vni"`
	Created uint64 `json:"created"` // Raft index
	// Policy is nil if the network allows all traffic. Set it with WithPolicy. Level 10.
	Policy        *NetworkPolicy `json:"policy,omitempty"`
	PolicyVersion PolicyVersion  `json:"policyVersion,omitzero"`
}

// NamespaceName returns the name, under /run/netns, of the network's namespace on a participant.
func (n Network) NamespaceName() string { return OwnPrefix + n.ID.Short() }

// SubnetOf returns the subnet that contains the address.
func (n Network) SubnetOf(a netip.Addr) (Subnet, bool) {
	for _, s := range n.Subnets {
		if s.Prefix.Contains(a) {
			return s, true
		}
	}
	return Subnet{}, false
}

// Scope returns ScopeCluster or ScopeNode.
func (s NetworkSpec) Scope() string {
	if s.Driver == DriverOverlay || s.Shared {
		return ScopeCluster
	}
	return ScopeNode
}

// SpansNodes reports whether the network connects workloads on different nodes.
func (s NetworkSpec) SpansNodes() bool {
	return s.Scope() == ScopeCluster && s.Driver != DriverBridge
}

// HasNoLinks reports whether workloads get neither an interface nor an address in the network.
func (s NetworkSpec) HasNoLinks() bool { return s.Driver == DriverHost || s.Driver == DriverNone }

// HasPluginDriver reports whether the driver is a third-party Docker plugin.
func (s NetworkSpec) HasPluginDriver() bool {
	return options[s.Driver] == nil && !s.HasNoLinks()
}

// HasRemoteIPAM reports whether an IPAM plugin allocates the network's subnets and addresses.
func (s NetworkSpec) HasRemoteIPAM() bool { return s.IPAM.Driver != "" }

// IsOnHostSegment reports whether workloads join a segment that heddle does not manage. Their
// gateway is then the site's router.
func (s NetworkSpec) IsOnHostSegment() bool {
	return s.Driver == DriverMacvlan || s.Driver == DriverIPvlan
}

// HasNoMACs reports whether the network's workloads have no MAC address of their own.
func (s NetworkSpec) HasNoMACs() bool {
	return s.HasNoLinks() || s.Driver == DriverIPvlan || s.Mode() == "passthru"
}

// IsReachedByRoutes reports whether the network's workloads are reachable only through routes,
// because their addresses are not resolved on the segment.
func (s NetworkSpec) IsReachedByRoutes() bool {
	return s.Driver == DriverIPvlan && s.Mode() != "l2"
}

// Validate checks the spec. Both the client and the server call it. It does not check whether the
// name or subnets are in use, which only the managers or the owning node know.
func (s NetworkSpec) Validate() error {
	if err := ValidateName("network", s.Name); err != nil {
		return err
	}
	if err := cmp.Or(s.validateShared(), s.validateIPAM()); err != nil {
		return err
	}
	switch s.Driver {
	case DriverOverlay:
	case DriverBridge, DriverMacvlan, DriverIPvlan:
		if s.Encrypted {
			return Errorf(Invalid,
				"cannot encrypt network %q: only overlay networks support encryption; remove --encrypted or use -d overlay", s.Name)
		}
	case DriverHost, DriverNone:
		if s.IPv4 || s.IPv6 || len(s.Subnets) > 0 || len(s.Options) > 0 || s.Internal ||
			s.Encrypted {
			return Errorf(Invalid, "driver %s does not support addresses or options; network %q can have only a name and labels", s.Driver, s.Name)
		}
		return validateLabels(s.Labels)
	default:
		if err := s.validatePluginDriver(); err != nil {
			return err
		}
	}
	if !s.IPv4 && !s.IPv6 {
		return Errorf(Invalid,
			"network %q has neither IPv4 nor IPv6; remove --ipv4=false or add --ipv6", s.Name)
	}
	if err := validateLabels(s.Labels); err != nil {
		return err
	}
	if err := s.validateOptions(); err != nil {
		return err
	}
	for i, n := range s.Subnets {
		if err := n.Validate(); err != nil {
			return err
		}
		if n.Prefix.Addr().Is4() && !s.IPv4 {
			return Errorf(Invalid,
				"cannot use IPv4 subnet %s with --ipv4=false; remove one of them", n.Prefix)
		}
		for _, o := range s.Subnets[:i] {
			if o.Prefix.Overlaps(n.Prefix) {
				return Errorf(Invalid,
					"subnets %s and %s of network %q overlap; use separate ranges",
					o.Prefix, n.Prefix, s.Name)
			}
		}
	}
	return nil
}

// ValidateNew is Validate with additional checks for a network that is being created. Validate
// itself cannot get stricter, because all managers must reach the same result for existing
// networks.
func (s NetworkSpec) ValidateNew() error {
	switch {
	case (s.Name == DriverHost || s.Name == DriverNone) && s.Driver != s.Name:
		return Errorf(Invalid, "network name %s is reserved for the %s driver, as in Docker; choose another name",
			s.Name, s.Name)
	case s.Shared && (s.Source(true).IsValid() || s.Source(false).IsValid()):
		return Errorf(Invalid, "cannot use host_ipv4 or host_ipv6 on cluster-scoped network %q: they are addresses of one host; remove them or --scope cluster", s.Name)
	}
	return s.Validate()
}

// validatePluginDriver checks the settings that are not passed to the plugin. Whether the plugin
// exists is checked when the network is created.
func (s NetworkSpec) validatePluginDriver() error {
	switch {
	case !s.HasPluginDriver() || ValidateName("driver", s.Driver) != nil || s.Driver == "heddle":
		return Errorf(Invalid, "unknown network driver %q; use -d overlay, bridge, macvlan, ipvlan, host or none, or the name of a Docker plugin", s.Driver)
	case s.Shared || s.Encrypted:
		return Errorf(Invalid, "networks of plugin %s are node-local in heddle; remove --scope and --encrypted", s.Driver)
	}
	return nil
}

func (s NetworkSpec) validateIPAM() error {
	switch {
	case !s.HasRemoteIPAM() && len(s.IPAM.Options) > 0:
		return Errorf(Invalid, "network %q has IPAM options but no IPAM driver; add --ipam-driver or remove --ipam-opt", s.Name)
	case !s.HasRemoteIPAM():
		return nil
	case s.Scope() == ScopeCluster || s.HasNoLinks():
		return Errorf(Invalid, "cannot use an IPAM driver for network %q: only node-local networks with addresses support one; remove --ipam-driver", s.Name)
	case s.IPAM.Driver == "heddle":
		return Errorf(Invalid,
			"heddle is already the default IPAM driver for network %q; remove --ipam-driver", s.Name)
	}
	return ValidateName("IPAM driver", s.IPAM.Driver)
}

func (s NetworkSpec) validateShared() error {
	switch {
	case !s.Shared && len(s.Parents) > 0:
		return Errorf(Invalid, "node-local network %q cannot have per-node parents; use the form --parent eth0, or add --scope cluster", s.Name)
	case s.Shared && s.HasNoLinks():
		return Errorf(Invalid, "driver %s is already the same on every node; remove --scope", s.Driver)
	case s.Shared && !s.IsOnHostSegment() && len(s.Parents) > 0:
		return Errorf(Invalid, "driver %s does not use a parent interface; remove --parent or use -d macvlan", s.Driver)
	case s.Shared && s.IsOnHostSegment() && (len(s.Parents) == 0 || s.Parent() != ""):
		return Errorf(Invalid, "network %q needs a parent interface on each node; use --parent, as in --parent node1=eth0 --parent 'en*'", s.Name)
	}
	return s.Parents.validate()
}

// Validate checks the subnet, its gateway, its range and its auxiliary addresses.
func (s Subnet) Validate() error {
	p := s.Prefix
	if !p.IsValid() || p.Addr().Is4In6() {
		return Errorf(Invalid, "invalid subnet: use the form 10.20.0.0/16 or fd00:20::/64")
	}
	if p.Masked() != p {
		return Errorf(Invalid, "invalid subnet %s: it has host bits set; use %s", p, p.Masked())
	}
	bits := p.Addr().BitLen() - p.Bits()
	if bits < 2 || (p.Addr().Is4() && p.Bits() < 8) || (p.Addr().Is6() && p.Bits() < 16) {
		return Errorf(Invalid,
			"subnet %s is too small or too large; use /8 to /30 for IPv4, or /16 to /126 for IPv6", p)
	}
	if a := p.Addr(); a.IsMulticast() || a.IsLoopback() || a.IsLinkLocalUnicast() ||
		a.IsUnspecified() {
		return Errorf(Invalid,
			"subnet %s is reserved for other uses; use a private subnet such as 10.20.0.0/16", p)
	}
	if s.Gateway.IsValid() && !usable(p, s.Gateway) {
		return Errorf(Invalid, "invalid gateway %s: not a usable address in subnet %s", s.Gateway, p)
	}
	if s.Range.IsValid() && (s.Range.Bits() < p.Bits() || !p.Contains(s.Range.Addr())) {
		return Errorf(Invalid, "invalid ip-range %s: not inside subnet %s", s.Range, p)
	}
	for name, a := range s.Aux {
		if !usable(p, a) {
			return Errorf(Invalid, "invalid aux-address %s=%s: not a usable address in subnet %s", name, a,
				p)
		}
	}
	return nil
}

// usable reports whether a is a host address in p. That excludes the first address (the network
// address, or the subnet-router anycast address of RFC 4291) and the IPv4 broadcast address.
func usable(p netip.Prefix, a netip.Addr) bool {
	return p.Contains(a) && a != p.Masked().Addr() && (a.Is6() || a != LastAddr(p))
}

// LastAddr returns the highest address of the prefix.
func LastAddr(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// ParsePrefix parses a subnet. option names the flag in errors.
func ParsePrefix(option, s string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return netip.Prefix{}, Errorf(Invalid,
			"invalid %s %q: use a subnet such as 10.20.0.0/16 or fd00:20::/64", option, s)
	}
	return p, nil
}

// ParseAddr parses an IP address without a zone. option names the flag in errors.
func ParseAddr(option, s string) (netip.Addr, error) {
	a, err := netip.ParseAddr(s)
	if err != nil || a.Zone() != "" {
		return netip.Addr{}, Errorf(Invalid,
			"invalid %s %q: use an IP address such as 10.20.0.5 or fd00:20::5", option, s)
	}
	return a.Unmap(), nil
}

// Families returns the names of the network's address families.
func (s NetworkSpec) Families() []string {
	var f []string
	if s.IPv4 {
		f = append(f, "IPv4")
	}
	if s.IPv6 {
		f = append(f, "IPv6")
	}
	return slices.Clip(f)
}

func (n Network) String() string { return fmt.Sprintf("%s (%s)", n.Name, n.ID.Short()) }
