package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

func checkMTU(_, v string) error {
	if n, err := strconv.Atoi(v); err != nil || n < minOverlayMTU || n > maxOverlayMTU {
		return Errorf(Invalid, "invalid option mtu=%q: must be between %d and %d", v, minOverlayMTU,
			maxOverlayMTU)
	}
	return nil
}

func checkMasquerade(name, v string) error {
	if v != "true" {
		return Errorf(Invalid,
			"unsupported option %s=%q: bridge networks may have overlapping subnets, so they are not routable from outside; use -d ipvlan -o mode=l3 to reach workloads at their own addresses",
			name, v)
	}
	return nil
}

// checkSource checks a host address. Except for "binding", its family must match the last digit of
// the option's name.
func checkSource(name, v string) error {
	a, err := ParseAddr("option "+name, v)
	wrongFamily := name != "binding" && a.Is4() != strings.HasSuffix(name, "4")
	if err != nil || wrongFamily {
		return Errorf(Invalid, "invalid option %s=%q: use an IP address of the matching family", name, v)
	}
	return nil
}

const maxLinkName = 15 // IFNAMSIZ minus the NUL

func checkLink(name, v string) error {
	switch {
	case v == "" || v == "." || v == ".." || strings.ContainsAny(v, "/: \t\n"):
		return Errorf(Invalid, "invalid option %s=%q: use an interface name such as eth0", name, v)
	case len(v) > maxLinkName:
		return Errorf(Invalid,
			"invalid option %s=%q: it has %d characters, and an interface name can have at most %d%s",
			name, v, len(v), maxLinkName, shortVLANHint(v))
	}
	return nil
}

// shortVLANHint returns a remedy for a VLAN interface whose name is too long, or "" if link does
// not name a VLAN.
func shortVLANHint(link string) string {
	base, tag, ok := parseVLAN(link)
	if !ok {
		return ""
	}
	return fmt.Sprintf(
		"; create the VLAN with a shorter name and use that: ip link add link %s name vlan%d up type vlan id %d",
		base, tag, tag)
}

// oneOf returns a check that accepts only the given values. hint explains them in the error.
func oneOf(hint string, values ...string) func(name, value string) error {
	return func(name, v string) error {
		if !slices.Contains(values, v) {
			return Errorf(Invalid, "invalid option %s=%q; use %s (%s)", name, v,
				joinWords(values, "or"), hint)
		}
		return nil
	}
}

// joinWords joins words with commas, and with the conjunction before the final one.
func joinWords(words []string, conjunction string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " " + conjunction + " " + words[last]
}

func (s NetworkSpec) validateOptions() error {
	if s.HasPluginDriver() { // the plugin validates its own options
		return nil
	}
	if err := s.validateMulticast(); err != nil {
		return err
	}

	supported := driverOptions[s.Driver]
	names := slices.Sorted(maps.Keys(supported))
	if s.Driver == DriverOverlay {
		names = append([]string{"encrypted"}, names...) // accepted with -o, but stored as a field
	}

	for _, name := range slices.Sorted(maps.Keys(s.Options)) {
		opt, ok := supported[name]
		if !ok {
			return Errorf(Invalid, "unknown network option %q; the %s driver supports %s", name,
				s.Driver, joinWords(names, "and"))
		}
		if err := opt.check(name, s.Options[name]); err != nil {
			return err
		}
	}
	return nil
}

// Plain translates Docker's names for a driver's options to heddle's. If an option is given under
// both names, heddle's name takes precedence.
func Plain(driver string, given map[string]string) map[string]string {
	if given == nil {
		return nil
	}

	fromDocker := map[string]string{}
	for name, opt := range driverOptions[driver] {
		if opt.dockerName != "" {
			fromDocker[opt.dockerName] = name
		}
	}

	out := map[string]string{}
	for key, value := range given {
		name, isDockerName := fromDocker[key]
		if !isDockerName {
			out[key] = value
			continue
		}
		if _, overridden := given[name]; !overridden {
			out[name] = value
		}
	}

	if driver == DriverOverlay {
		normalizeMulticast(out)
	}
	return out
}

// MTU returns the value of `-o mtu`, or 0 if the MTU is derived from the underlay.
func (s NetworkSpec) MTU() int {
	n, _ := strconv.Atoi(s.Options["mtu"])
	return n
}

// Source returns the host address to which a bridge network's egress traffic is translated. It
// returns the zero Addr if the host's routing chooses the address.
func (s NetworkSpec) Source(v4 bool) netip.Addr {
	name := "host_ipv6"
	if v4 {
		name = "host_ipv4"
	}
	a, _ := netip.ParseAddr(s.Options[name])
	return a
}

// Opened returns p restricted to the network's address family, if the network has only one and p
// has no host address.
func (s NetworkSpec) Opened(p Publish) Publish {
	if p.Addr.IsValid() {
		return p
	}

	switch {
	case s.IPv4 && !s.IPv6:
		p.Addr = netip.IPv4Unspecified()
	case s.IPv6 && !s.IPv4:
		p.Addr = netip.IPv6Unspecified()
	}
	return p
}

// Bound returns ports with the network's default binding address applied to those that have no host
// address.
func (s NetworkSpec) Bound(ports []Publish) []Publish {
	binding, err := netip.ParseAddr(s.Options["binding"])
	isIPv6Only := binding == netip.IPv6Unspecified() && s.IPv6 // as in Docker, 0.0.0.0 means both families
	if err != nil || binding.IsUnspecified() && !isIPv6Only {
		return ports
	}

	ports = slices.Clone(ports)
	for i := range ports {
		if !ports[i].Addr.IsValid() {
			ports[i].Addr = binding
		}
	}
	return ports
}

// Mingles reports whether the network's workloads can reach each other. `-o icc=false` isolates
// those of a bridge network.
func (s NetworkSpec) Mingles() bool { return s.Options["icc"] != "false" }

// Mode returns the macvlan or ipvlan mode.
func (s NetworkSpec) Mode() string {
	if mode := s.Options["mode"]; mode != "" {
		return mode
	}

	switch s.Driver {
	case DriverMacvlan:
		return "bridge"
	case DriverIPvlan:
		return "l2"
	}
	return ""
}

// Flag returns the ipvlan flag, which controls whether workloads can reach each other.
func (s NetworkSpec) Flag() string {
	if flag := s.Options["flag"]; flag != "" {
		return flag
	}
	return "bridge"
}

// Parent returns the parent interface, or "" if the network has a segment of its own.
func (s NetworkSpec) Parent() string { return s.Options["parent"] }

// VLAN parses a parent of the form LINK.TAG, such as eth0.10. The result applies only if no
// interface has that name.
func (s NetworkSpec) VLAN() (link string, tag uint16, ok bool) { return parseVLAN(s.Parent()) }

func parseVLAN(name string) (link string, tag uint16, ok bool) {
	dot := strings.LastIndexByte(name, '.')
	if dot < 1 {
		return "", 0, false
	}

	link, digits := name[:dot], name[dot+1:]
	n, err := strconv.ParseUint(digits, 10, 16)
	ok = err == nil && 1 <= n && n <= maxVLAN && digits[0] != '0'
	return link, uint16(n), ok
}

const maxVLAN = 4094 // IEEE 802.1Q, table 9-2
