package overlay

import (
	"cmp"
	"slices"
)

// These are the built-in network drivers. Any other name is that of a third-party Docker plugin.
const (
	DriverOverlay = "overlay" // a VXLAN network that spans nodes
	DriverBridge  = "bridge"  // a bridge on one node
	DriverHost    = "host"    // the host's own network namespace
	DriverNone    = "none"    // a namespace with only a loopback interface
	DriverMacvlan = "macvlan" // the segment of a host interface
	DriverIPvlan  = "ipvlan"  // like macvlan, but sharing the parent's MAC
)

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
	return driverOptions[s.Driver] == nil && !s.HasNoLinks()
}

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

// option is a driver option, as given with -o.
type option struct {
	dockerName string // empty if Docker's name is the same or does not exist
	check      func(name, value string) error
}

// driverOptions lists each driver's options by their heddle names.
var driverOptions = map[string]map[string]option{
	DriverOverlay: {
		"mtu":               mtuOption,
		OptionMulticast:     {check: checkMulticast},
		OptionMulticastRate: {check: checkMulticastRate},
	},
	DriverBridge: {
		"mtu": mtuOption,
		"icc": {
			dockerName: "com.docker.network.bridge.enable_icc",
			check:      oneOf("false isolates the network's workloads from each other", "true", "false"),
		},
		"masquerade": {dockerName: "com.docker.network.bridge.enable_ip_masquerade", check: checkMasquerade},
		"name":       {dockerName: "com.docker.network.bridge.name", check: checkLink},
		"host_ipv4":  {dockerName: "com.docker.network.host_ipv4", check: checkSource},
		"host_ipv6":  {dockerName: "com.docker.network.host_ipv6", check: checkSource},
		"binding":    {dockerName: "com.docker.network.bridge.host_binding_ipv4", check: checkSource},
	},
	DriverMacvlan: {
		"mtu":    mtuOption,
		"parent": parentOption,
		"mode": {
			dockerName: "macvlan_mode",
			check: oneOf("vepa sends all traffic through the switch, and passthru dedicates the parent to one workload",
				"bridge", "private", "vepa", "passthru"),
		},
	},
	DriverIPvlan: {
		"mtu":    mtuOption,
		"parent": parentOption,
		"mode": {
			dockerName: "ipvlan_mode",
			check: oneOf("l2 puts workloads on the parent's segment, l3 routes them through this host, and l3s also applies its firewall",
				"l2", "l3", "l3s"),
		},
		"flag": {
			dockerName: "ipvlan_flag",
			check:      oneOf("vepa sends all traffic through the switch", "bridge", "private", "vepa"),
		},
	},
}

// DriverOptionNames returns heddle's and Docker's names for the options of all built-in drivers, sorted.
func DriverOptionNames() (names []string) {
	for _, options := range driverOptions {
		for name, opt := range options {
			names = append(names, name, cmp.Or(opt.dockerName, name))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

var (
	mtuOption    = option{dockerName: "com.docker.network.driver.mtu", check: checkMTU}
	parentOption = option{check: checkLink}
)

// validateDriver checks that the driver supports the spec's settings.
func (s NetworkSpec) validateDriver() error {
	switch s.Driver {
	case DriverOverlay:
		return nil
	case DriverBridge, DriverMacvlan, DriverIPvlan:
		if s.Encrypted {
			return Errorf(Invalid,
				"cannot encrypt network %q: only overlay networks support encryption; remove --encrypted or use -d overlay",
				s.Name)
		}
		return nil
	case DriverHost, DriverNone:
		hasAddresses := s.IPv4 || s.IPv6 || len(s.Subnets) > 0
		hasOptions := len(s.Options) > 0 || s.Internal || s.Encrypted
		if hasAddresses || hasOptions {
			return Errorf(Invalid,
				"driver %s does not support addresses or options; network %q can have only a name and labels",
				s.Driver, s.Name)
		}
		return nil
	}
	return s.validatePluginDriver()
}

// validatePluginDriver checks the settings that are not passed to the plugin. Whether the plugin
// exists is checked when the network is created.
func (s NetworkSpec) validatePluginDriver() error {
	switch {
	case !s.HasPluginDriver() || ValidateName("driver", s.Driver) != nil || s.Driver == "heddle":
		return Errorf(Invalid,
			"unknown network driver %q; use -d overlay, bridge, macvlan, ipvlan, host or none, or the name of a Docker plugin",
			s.Driver)
	case s.Shared || s.Encrypted:
		return Errorf(Invalid,
			"networks of plugin %s are node-local in heddle; remove --scope and --encrypted", s.Driver)
	}
	return nil
}
