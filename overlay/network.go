package overlay

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

const (
	// MinVNI and MaxVNI bound the VNIs that heddle gives out: the upper half of the 24 bits of
	// RFC 7348, so that other users of the VXLAN port on a host keep theirs.
	MinVNI = 1 << 23
	MaxVNI = 1<<24 - 1

	DriverOverlay = "overlay" // of a cluster
	DriverBridge  = "bridge"  // of one node
	DriverHost    = "host"    // the host's own namespace, as it is; of one node
	DriverNone    = "none"    // a namespace with a loopback alone; of one node
	DriverMacvlan = "macvlan" // the segment of one of the host's links; of one node
	DriverIPvlan  = "ipvlan"  // likewise, with the link's own MAC

	ScopeCluster = "cluster" // the managers keep the network
	ScopeNode    = "node"    // its node does

	minOverlayMTU = 1280 // RFC 8200, section 5
	maxOverlayMTU = 65485
)

// Subnet is one IP subnet of a network.
type Subnet struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway netip.Addr   `json:"gateway"` // the anycast address of every participant's bridge
	// the part that leases come from; all of Prefix where it is not set
	Range netip.Prefix          `json:"range,omitzero"`
	Aux   map[string]netip.Addr `json:"aux,omitempty"` // addresses that are never leased
}

// NetworkSpec is what an operator asks for.
type NetworkSpec struct {
	Name   string `json:"name"`
	Driver string `json:"driver"`
	IPv4   bool   `json:"ipv4"` // has an IPv4 subnet, from the pool where Subnets names none
	IPv6   bool   `json:"ipv6"`
	// a Gateway that is not set is the first usable address
	Subnets   []Subnet          `json:"subnets,omitempty"`
	Internal  bool              `json:"internal,omitempty"`
	Encrypted bool              `json:"encrypted,omitempty"` // what travels between nodes; level 3
	Labels    map[string]string `json:"labels,omitempty"`
	Options   map[string]string `json:"options,omitempty"`
	// Shared makes a network of a driver that is a node's a definition of the cluster's: each node
	// has a network of its own by it, and no two give workloads the same address. Level 5.
	Shared  bool    `json:"shared,omitempty"`
	Parents Parents `json:"parents,omitempty"` // of a shared network; level 5
	IPAM    IPAM    `json:"ipam,omitzero"`     // of a network that is a node's own
	// Allow is what workloads can be allowed beside their own addresses; level 6.
	Allow Allowance `json:"allow,omitzero"`
}

// IPAM says who gives a network its subnets and addresses.
type IPAM struct {
	// a program that speaks Docker's plugin protocol; "" is heddle
	Driver  string            `json:"driver"`
	Options map[string]string `json:"options,omitempty"`
}

// Network is a spec that the managers have accepted.
type Network struct {
	ID NetworkID `json:"id"`
	NetworkSpec
	VNI     uint32 `json:"vni"`
	Created uint64 `json:"created"` // Raft index
}

// NamespaceName is the name under /run/netns of the network's namespace on a participant.
func (n Network) NamespaceName() string { return OwnPrefix + n.ID.Short() }

// SubnetOf is the network's subnet that has the address.
func (n Network) SubnetOf(a netip.Addr) (Subnet, bool) {
	for _, s := range n.Subnets {
		if s.Prefix.Contains(a) {
			return s, true
		}
	}
	return Subnet{}, false
}

// Scope says who keeps the network.
func (s NetworkSpec) Scope() string {
	if s.Driver == DriverOverlay || s.Shared {
		return ScopeCluster
	}
	return ScopeNode
}

// SpansNodes says whether workloads of the network on different nodes reach each other in it.
func (s NetworkSpec) SpansNodes() bool {
	return s.Scope() == ScopeCluster && s.Driver != DriverBridge
}

// HasNoLinks says whether the network gives its workloads neither interface nor address.
func (s NetworkSpec) HasNoLinks() bool { return s.Driver == DriverHost || s.Driver == DriverNone }

// HasPluginDriver says whether the driver is another's: a program that speaks Docker's
// plugin protocol.
func (s NetworkSpec) HasPluginDriver() bool {
	return options[s.Driver] == nil && !s.HasNoLinks()
}

// HasRemoteIPAM says whether the network's subnets and addresses are another program's.
func (s NetworkSpec) HasRemoteIPAM() bool { return s.IPAM.Driver != "" }

// IsOnHostSegment says whether workloads of the network are on a segment that is not heddle's:
// their gateway is the site's router.
func (s NetworkSpec) IsOnHostSegment() bool {
	return s.Driver == DriverMacvlan || s.Driver == DriverIPvlan
}

// HasNoMACs says whether workloads of the network have no MAC of their own.
func (s NetworkSpec) HasNoMACs() bool {
	return s.HasNoLinks() || s.Driver == DriverIPvlan || s.Mode() == "passthru"
}

// IsReachedByRoutes says whether workloads of the network are reached by routes alone: on the
// segment nobody asks for their addresses.
func (s NetworkSpec) IsReachedByRoutes() bool {
	return s.Driver == DriverIPvlan && s.Mode() != "l2"
}

// Validate checks a spec before it is sent and again where it arrives. It says nothing about
// names or subnets in use, which only who keeps the network knows: the managers, or the node.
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
				"network %q stays on its node, where nothing is to be encrypted; leave out --encrypted, or use -d overlay", s.Name)
		}
	case DriverHost, DriverNone:
		if s.IPv4 || s.IPv6 || len(s.Subnets) > 0 || len(s.Options) > 0 || s.Internal ||
			s.Encrypted {
			return Errorf(Invalid, "driver %s gives workloads no addresses and changes nothing; network %q can have a name and labels alone", s.Driver, s.Name)
		}
		return validateLabels(s.Labels)
	default:
		if err := s.validateForeign(); err != nil {
			return err
		}
	}
	if !s.IPv4 && !s.IPv6 {
		return Errorf(Invalid,
			"network %q has neither IPv4 nor IPv6; leave out --ipv4=false or add --ipv6", s.Name)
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
				"subnet %s is IPv4, but the network has --ipv4=false; drop one of them", n.Prefix)
		}
		for _, o := range s.Subnets[:i] {
			if o.Prefix.Overlaps(n.Prefix) {
				return Errorf(Invalid,
					"subnets %s and %s of network %q overlap; give it subnets that do not",
					o.Prefix, n.Prefix, s.Name)
			}
		}
	}
	return nil
}

// ValidateNew is Validate for a network that somebody makes now. Managers judge by Validate also
// what was made before, and all alike.
func (s NetworkSpec) ValidateNew() error {
	switch {
	case (s.Name == DriverHost || s.Name == DriverNone) && s.Driver != s.Name:
		return Errorf(Invalid, "network %s is that of driver %s, as in Docker; choose another name",
			s.Name, s.Name)
	case s.Shared && (s.Source(true).IsValid() || s.Source(false).IsValid()):
		return Errorf(Invalid, "host_ipv4 and host_ipv6 are addresses of one host, and network %q is on every node; leave them out, or --scope cluster", s.Name)
	}
	return s.Validate()
}

// validateForeign checks what the driver's program is not asked about. Whether there is one is
// found where the network is made.
func (s NetworkSpec) validateForeign() error {
	switch {
	case !s.HasPluginDriver() || ValidateName("driver", s.Driver) != nil || s.Driver == "heddle":
		return Errorf(Invalid, "network driver %q is unknown; use -d overlay, bridge, macvlan, ipvlan, host or none, or the name of a Docker plugin", s.Driver)
	case s.Shared || s.Encrypted:
		return Errorf(Invalid, "networks of the plugin %s are of this node, as far as heddle knows; leave out --scope and --encrypted", s.Driver)
	}
	return nil
}

func (s NetworkSpec) validateIPAM() error {
	switch {
	case !s.HasRemoteIPAM() && len(s.IPAM.Options) > 0:
		return Errorf(Invalid, "network %q has options for an IPAM driver, and none; add --ipam-driver, or leave out --ipam-opt", s.Name)
	case !s.HasRemoteIPAM():
		return nil
	case s.Scope() == ScopeCluster || s.HasNoLinks():
		return Errorf(Invalid, "the addresses of network %q are heddle's to give; leave out --ipam-driver, which is for networks of this node alone", s.Name)
	case s.IPAM.Driver == "heddle":
		return Errorf(Invalid,
			"heddle gives network %q its addresses as it is; leave out --ipam-driver", s.Name)
	}
	return ValidateName("IPAM driver", s.IPAM.Driver)
}

func (s NetworkSpec) validateShared() error {
	switch {
	case !s.Shared && len(s.Parents) > 0:
		return Errorf(Invalid, "network %q is this node's own and has one parent; name it without a node, as in --parent eth0, or add --scope cluster", s.Name)
	case s.Shared && s.HasNoLinks():
		return Errorf(Invalid, "networks of driver %s are the same on every node as it is; leave out --scope", s.Driver)
	case s.Shared && !s.IsOnHostSegment() && len(s.Parents) > 0:
		return Errorf(Invalid, "a network of driver %s stands on no link of a node; leave out --parent, or use -d macvlan", s.Driver)
	case s.Shared && s.IsOnHostSegment() && (len(s.Parents) == 0 || s.Parent() != ""):
		return Errorf(Invalid, "network %q stands on a link of each node; name them with --parent, as in --parent node1=eth0 --parent 'en*'", s.Name)
	}
	return s.Parents.validate()
}

// Validate checks the subnet and what is said of its addresses.
func (s Subnet) Validate() error {
	p := s.Prefix
	if !p.IsValid() || p.Addr().Is4In6() {
		return Errorf(Invalid, "a subnet is malformed; write it as 10.20.0.0/16 or fd00:20::/64")
	}
	if p.Masked() != p {
		return Errorf(Invalid, "subnet %s has host bits; write %s", p, p.Masked())
	}
	bits := p.Addr().BitLen() - p.Bits()
	if bits < 2 || (p.Addr().Is4() && p.Bits() < 8) || (p.Addr().Is6() && p.Bits() < 16) {
		return Errorf(Invalid,
			"subnet %s is too small or too large; use /8 to /30, or /16 to /126 for IPv6", p)
	}
	if a := p.Addr(); a.IsMulticast() || a.IsLoopback() || a.IsLinkLocalUnicast() ||
		a.IsUnspecified() {
		return Errorf(Invalid,
			"subnet %s is reserved for other uses; take a private one like 10.20.0.0/16", p)
	}
	if s.Gateway.IsValid() && !usable(p, s.Gateway) {
		return Errorf(Invalid, "gateway %s is no usable address of subnet %s", s.Gateway, p)
	}
	if s.Range.IsValid() && (s.Range.Bits() < p.Bits() || !p.Contains(s.Range.Addr())) {
		return Errorf(Invalid, "ip-range %s is not inside subnet %s", s.Range, p)
	}
	for name, a := range s.Aux {
		if !usable(p, a) {
			return Errorf(Invalid, "aux-address %s=%s is no usable address of subnet %s", name, a,
				p)
		}
	}
	return nil
}

// usable says whether a host may have the address: not the first of the prefix (network, or
// subnet-router anycast of RFC 4291) and not the IPv4 broadcast address.
func usable(p netip.Prefix, a netip.Addr) bool {
	return p.Contains(a) && a != p.Masked().Addr() && (a.Is6() || a != LastAddr(p))
}

// LastAddr is the highest address of the prefix.
func LastAddr(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 1 << (7 - i%8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// ParsePrefix reads a subnet as a user types it.
func ParsePrefix(option, s string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return netip.Prefix{}, Errorf(Invalid,
			"%s %q is no subnet; write it as 10.20.0.0/16 or fd00:20::/64", option, s)
	}
	return p, nil
}

// ParseAddr reads an address as a user types it.
func ParseAddr(option, s string) (netip.Addr, error) {
	a, err := netip.ParseAddr(s)
	if err != nil || a.Zone() != "" {
		return netip.Addr{}, Errorf(Invalid,
			"%s %q is no IP address; write it as 10.20.0.5 or fd00:20::5", option, s)
	}
	return a.Unmap(), nil
}

// Families lists what the network carries, for lists and messages.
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
