package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// option is what a driver takes with -o.
type option struct {
	docker string // Docker's name of it; "" where that is the same, or there is none
	check  func(name, value string) error
}

// options are by driver, then by heddle's own names.
var options = map[string]map[string]option{
	DriverOverlay: {"mtu": mtuOption},
	DriverBridge: {
		"mtu": mtuOption,
		"icc": {
			"com.docker.network.bridge.enable_icc",
			oneOf("with false, workloads of the network do not reach each other", "true", "false"),
		},
		"masquerade": {"com.docker.network.bridge.enable_ip_masquerade", checkMasquerade},
		"name":       {"com.docker.network.bridge.name", checkLink},
		"host_ipv4":  {"com.docker.network.host_ipv4", checkSource},
		"host_ipv6":  {"com.docker.network.host_ipv6", checkSource},
		"binding":    {"com.docker.network.bridge.host_binding_ipv4", checkSource},
	},
	DriverMacvlan: {
		"mtu": mtuOption, "parent": parentOption,
		"mode": {
			"macvlan_mode",
			oneOf("vepa leaves it to the switch who reaches whom, passthru takes the parent for one workload", "bridge", "private", "vepa",
				"passthru"),
		},
	},
	DriverIPvlan: {
		"mtu": mtuOption, "parent": parentOption,
		"mode": {
			"ipvlan_mode",
			oneOf("by l2 workloads are on the parent's segment, by l3 behind this host, by l3s behind its firewall, too", "l2", "l3", "l3s"),
		},
		"flag": {
			"ipvlan_flag",
			oneOf("vepa leaves it to the switch who reaches whom", "bridge", "private", "vepa"),
		},
	},
}

var (
	mtuOption    = option{"com.docker.network.driver.mtu", checkMTU}
	parentOption = option{"", checkLink}
)

func checkMTU(_, v string) error {
	if n, err := strconv.Atoi(v); err != nil || n < minOverlayMTU || n > maxOverlayMTU {
		return Errorf(Invalid, "option mtu=%q is no MTU; use %d to %d", v, minOverlayMTU,
			maxOverlayMTU)
	}
	return nil
}

func checkMasquerade(name, v string) error {
	if v != "true" {
		return Errorf(Invalid,
			"option %s=%q is not possible: subnets of bridge networks may be the same, so that they are not known outside; use -d ipvlan -o mode=l3, whose workloads are reached at their own addresses", name, v)
	}
	return nil
}

// checkSource takes an address of the host, of the family that the name ends with.
func checkSource(name, v string) error {
	a, err := ParseAddr("option "+name, v)
	if err != nil || name != "binding" && a.Is4() != strings.HasSuffix(name, "4") {
		return Errorf(Invalid, "option %s=%q is no address of its family", name, v)
	}
	return nil
}

const maxLinkName = 15 // IFNAMSIZ less its end

func checkLink(name, v string) error {
	switch {
	case v == "" || v == "." || v == ".." || strings.ContainsAny(v, "/: \t\n"):
		return Errorf(Invalid, "option %s=%q is no name of a link, as eth0 is", name, v)
	case len(v) > maxLinkName:
		return Errorf(Invalid,
			"option %s=%q has %d characters, and the name of a link at most %d%s", name, v, len(v),
			maxLinkName, shorter(v))
	}
	return nil
}

// shorter is how to have a VLAN all the same whose link would have too long a name.
func shorter(link string) string {
	base, tag, ok := vlan(link)
	if !ok {
		return ""
	}
	return fmt.Sprintf("; make one with a shorter name, and use that: ip link add link %s name vlan%d up type vlan id %d", base, tag, tag)
}

func oneOf(why string, values ...string) func(name, value string) error {
	return func(name, v string) error {
		if !slices.Contains(values, v) {
			return Errorf(Invalid, "option %s=%q is unknown; use %s: %s", name, v,
				list(values, "or"), why)
		}
		return nil
	}
}

// list is a list as people say it.
func list(all []string, last string) string {
	if len(all) < 2 {
		return strings.Join(all, "")
	}
	return strings.Join(all[:len(all)-1], ", ") + " " + last + " " + all[len(all)-1]
}

func (s NetworkSpec) validateOptions() error {
	if s.HasPluginDriver() { // its program knows them
		return nil
	}
	known := options[s.Driver]
	names := slices.Sorted(maps.Keys(known))
	if s.Driver == DriverOverlay {
		names = append([]string{"encrypted"}, names...) // which is a field here
	}
	for _, k := range slices.Sorted(maps.Keys(s.Options)) {
		o, ok := known[k]
		if !ok {
			return Errorf(Invalid, "network option %q is unknown; the %s driver has %s", k,
				s.Driver, list(names, "and"))
		}
		if err := o.check(k, s.Options[k]); err != nil {
			return err
		}
	}
	return nil
}

// Plain are a driver's options by heddle's own names, where they have Docker's. Of one that has
// both the own counts.
func Plain(driver string, given map[string]string) map[string]string {
	if given == nil {
		return nil
	}
	own := map[string]string{}
	for name, o := range options[driver] {
		if o.docker != "" {
			own[o.docker] = name
		}
	}
	out := map[string]string{}
	for k, v := range given {
		name, docker := own[k]
		if _, both := given[name]; docker && both {
			continue
		}
		if !docker {
			name = k
		}
		out[name] = v
	}
	return out
}

// MTU is the value of `-o mtu`, or 0 where the network follows its underlay.
func (s NetworkSpec) MTU() int {
	n, _ := strconv.Atoi(s.Options["mtu"])
	return n
}

// Source is the address of the host behind which workloads of a bridge network hide outside, or the
// zero value for the one by which the host would send.
func (s NetworkSpec) Source(v4 bool) netip.Addr {
	a, _ := netip.ParseAddr(s.Options[map[bool]string{true: "host_ipv4", false: "host_ipv6"}[v4]])
	return a
}

// Opened is where a port of a workload of the network is open: in a network of one family at the
// addresses of this one.
func (s NetworkSpec) Opened(p Publish) Publish {
	if !p.Addr.IsValid() && s.IPv4 != s.IPv6 {
		p.Addr = map[bool]netip.Addr{
			true: netip.IPv4Unspecified(), false: netip.IPv6Unspecified(),
		}[s.IPv4]
	}
	return p
}

// Bound are ports with the address at which those are that name none.
func (s NetworkSpec) Bound(ports []Publish) []Publish {
	at, err := netip.ParseAddr(s.Options["binding"])
	if err != nil || at.IsUnspecified() {
		return ports
	}
	ports = slices.Clone(ports)
	for i := range ports {
		if !ports[i].Addr.IsValid() {
			ports[i].Addr = at
		}
	}
	return ports
}

// Mingles says whether workloads of the network reach each other: `-o icc=false` keeps those of a
// bridge network apart.
func (s NetworkSpec) Mingles() bool { return s.Options["icc"] != "false" }

// Mode is how workloads of a network share their parent.
func (s NetworkSpec) Mode() string {
	if m := s.Options["mode"]; m != "" {
		return m
	}
	return map[string]string{DriverMacvlan: "bridge", DriverIPvlan: "l2"}[s.Driver]
}

// Flag says which workloads of an ipvlan network reach each other.
func (s NetworkSpec) Flag() string {
	if f := s.Options["flag"]; f != "" {
		return f
	}
	return "bridge"
}

// Parent is the host's link that workloads of the network stand on, or "" where they have a
// segment of their own.
func (s NetworkSpec) Parent() string { return s.Options["parent"] }

// VLAN is what a parent is that is written LINK.TAG, as eth0.10, if there is no link of that name.
func (s NetworkSpec) VLAN() (link string, tag uint16, ok bool) { return vlan(s.Parent()) }

func vlan(name string) (link string, tag uint16, ok bool) {
	i := strings.LastIndexByte(name, '.')
	if i < 1 {
		return "", 0, false
	}
	n, err := strconv.ParseUint(name[i+1:], 10, 16)
	return name[:i], uint16(n), err == nil && n >= 1 && n <= maxVLAN && name[i+1] != '0'
}

const maxVLAN = 4094 // IEEE 802.1Q, table 9-2
