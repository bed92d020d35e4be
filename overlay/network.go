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

	ScopeCluster = "cluster" // the network is defined on the managers
	ScopeNode    = "node"    // the network is defined on one node

	minOverlayMTU = 1280 // RFC 8200, section 5
	maxOverlayMTU = 65485
)

// NetworkSpec is the requested configuration of a network.
type NetworkSpec struct {
	Name   string `json:"name"`
	Driver string `json:"driver"`
	IPv4   bool   `json:"ipv4"` // the subnet comes from the pool if Subnets has none
	IPv6   bool   `json:"ipv6"`
	// Subnets are the network's subnets. A subnet's gateway defaults to its first usable address.
	Subnets   []Subnet          `json:"subnets,omitempty"`
	Internal  bool              `json:"internal,omitempty"`
	Encrypted bool              `json:"encrypted,omitempty"` // encrypt inter-node traffic
	Labels    map[string]string `json:"labels,omitempty"`
	Options   map[string]string `json:"options,omitempty"`
	// Shared gives cluster scope to a network with a node-local driver. Each node creates its own
	// instance of the network, and addresses are unique across all of them.
	Shared  bool    `json:"shared,omitempty"`
	Parents Parents `json:"parents,omitempty"` // for a shared network
	IPAM    IPAM    `json:"ipam,omitzero"`     // for a node-local network
	// Allow lists the additional addresses that workloads can be allowed to use.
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
	// Policy is nil if the network allows all traffic. Set it with WithPolicy.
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

// HasRemoteIPAM reports whether an IPAM plugin allocates the network's subnets and addresses.
func (s NetworkSpec) HasRemoteIPAM() bool { return s.IPAM.Driver != "" }

// Validate checks the spec. Both the client and the server call it. It does not check whether the
// name or subnets are in use, which only the managers or the owning node know.
func (s NetworkSpec) Validate() error {
	if err := ValidateName("network", s.Name); err != nil {
		return err
	}
	if err := cmp.Or(s.validateShared(), s.validateIPAM()); err != nil {
		return err
	}
	if err := s.validateDriver(); err != nil {
		return err
	}
	if s.HasNoLinks() {
		return validateLabels(s.Labels)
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
	return s.validateSubnets()
}

func (s NetworkSpec) validateSubnets() error {
	for i, subnet := range s.Subnets {
		if err := subnet.Validate(); err != nil {
			return err
		}
		if subnet.Prefix.Addr().Is4() && !s.IPv4 {
			return Errorf(Invalid,
				"cannot use IPv4 subnet %s with --ipv4=false; remove one of them", subnet.Prefix)
		}

		for _, earlier := range s.Subnets[:i] {
			if earlier.Prefix.Overlaps(subnet.Prefix) {
				return Errorf(Invalid, "subnets %s and %s of network %q overlap; use separate ranges",
					earlier.Prefix, subnet.Prefix, s.Name)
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
		return Errorf(Invalid,
			"cannot use host_ipv4 or host_ipv6 on cluster-scoped network %q: they are addresses of one host; remove them or --scope cluster",
			s.Name)
	}
	return s.Validate()
}

func (s NetworkSpec) validateIPAM() error {
	switch {
	case !s.HasRemoteIPAM() && len(s.IPAM.Options) > 0:
		return Errorf(Invalid,
			"network %q has IPAM options but no IPAM driver; add --ipam-driver or remove --ipam-opt", s.Name)
	case !s.HasRemoteIPAM():
		return nil
	case s.Scope() == ScopeCluster || s.HasNoLinks():
		return Errorf(Invalid,
			"cannot use an IPAM driver for network %q: only node-local networks with addresses support one; remove --ipam-driver",
			s.Name)
	case s.IPAM.Driver == "heddle":
		return Errorf(Invalid,
			"heddle is already the default IPAM driver for network %q; remove --ipam-driver", s.Name)
	}
	return ValidateName("IPAM driver", s.IPAM.Driver)
}

func (s NetworkSpec) validateShared() error {
	hasParents := len(s.Parents) > 0
	if !s.Shared {
		if hasParents {
			return Errorf(Invalid,
				"node-local network %q cannot have per-node parents; use the form --parent eth0, or add --scope cluster",
				s.Name)
		}
		return nil
	}

	switch {
	case s.HasNoLinks():
		return Errorf(Invalid, "driver %s is already the same on every node; remove --scope", s.Driver)
	case !s.IsOnHostSegment() && hasParents:
		return Errorf(Invalid,
			"driver %s does not use a parent interface; remove --parent or use -d macvlan", s.Driver)
	case s.IsOnHostSegment() && (!hasParents || s.Parent() != ""):
		return Errorf(Invalid,
			"network %q needs a parent interface on each node; use --parent, as in --parent node1=eth0 --parent 'en*'",
			s.Name)
	}
	return s.Parents.validate()
}

// Families returns the names of the network's address families.
func (s NetworkSpec) Families() []string {
	var families []string
	if s.IPv4 {
		families = append(families, "IPv4")
	}
	if s.IPv6 {
		families = append(families, "IPv6")
	}
	return slices.Clip(families)
}

func (n Network) String() string { return fmt.Sprintf("%s (%s)", n.Name, n.ID.Short()) }
