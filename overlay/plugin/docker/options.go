package docker

import (
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

const (
	optionPrefix = "com.docker.network."
	optionIfname = optionPrefix + "endpoint.ifname"
)

// interfacePrefix matches what Docker can turn into an interface name by appending a number.
var interfacePrefix = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,14}$`)

// applyOptions sets a network's driver options, given by Docker's names or heddle's. It returns the
// options that have no effect and are harmless to ignore. Unknown options are left to
// NetworkSpec.Validate, which rejects them.
func applyOptions(spec *overlay.NetworkSpec, given map[string]string) (ignored []string, err error) {
	rest := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(given)) {
		value := given[key]
		if key == "encrypted" {
			spec.Encrypted = value != "false"
			continue
		}
		name, fromDocker := strings.CutPrefix(key, optionPrefix)
		if !fromDocker {
			rest[key] = value
			continue
		}
		if isBoolean(name) {
			b, err := strconv.ParseBool(value)
			if err != nil {
				return nil, overlay.Errorf(overlay.Invalid, "invalid value %q for option %s; use true or false", value, key)
			}
			value = strconv.FormatBool(b)
		}
		switch action, remedy := classifyOption(*spec, name, value); action {
		case optionPassed:
			rest[key] = value
		case optionPrefixesInterfaces:
			spec.Labels[LabelInterfacePrefix] = value
		case optionIgnored:
			ignored = append(ignored, name)
		case optionRefused:
			return nil, overlay.Errorf(overlay.Unsupported, "option %s=%q is not supported on heddle's %s networks; %s", key, value, spec.Driver, remedy)
		case optionSatisfied:
		}
	}
	if len(rest) > 0 {
		spec.Options = overlay.Plain(spec.Driver, rest)
	}
	return ignored, nil
}

func isBoolean(name string) bool {
	return slices.Contains([]string{
		"enable_ipv4", "enable_ipv6", "bridge.enable_icc", "bridge.enable_ip_masquerade",
		"bridge.inhibit_ipv4", "bridge.default_bridge",
	}, name)
}

// optionAction is what heddle does with one of Docker's network options.
type optionAction int

const (
	optionPassed    optionAction = iota // passed to heddle's driver, which validates it
	optionSatisfied                     // the network behaves that way already
	optionPrefixesInterfaces
	optionIgnored
	optionRefused
)

// classifyOption decides on the option com.docker.network.NAME, and returns a remedy if it is refused.
func classifyOption(spec overlay.NetworkSpec, name, value string) (_ optionAction, remedy string) {
	bridge := spec.Driver == overlay.DriverBridge
	choose := func(cond bool, yes, no optionAction) optionAction {
		if cond {
			return yes
		}
		return no
	}
	// These settings concern traffic that leaves the network, and an internal network has none.
	refusedUnlessInternal := choose(spec.Internal, optionIgnored, optionRefused)
	const useBridge = "remove it, or add the option driver=bridge for a single-host network"

	switch name {
	case "enable_ipv4": // Docker has already decided which subnets the network gets
		return choose(spec.IPv4 == (value == "true"), optionSatisfied, optionIgnored), ""
	case "enable_ipv6":
		return choose(spec.IPv6 == (value == "true"), optionSatisfied, optionIgnored), ""
	case "advertise_addr_nmsgs", "advertise_addr_ms": // Docker sends the announcements itself
		return optionSatisfied, ""
	case "driver.mtu":
		return choose(value == "0", optionSatisfied, optionPassed), ""
	case "container_iface_prefix":
		if value == "" {
			return optionSatisfied, ""
		}
		return choose(interfacePrefix.MatchString(value), optionPrefixesInterfaces, optionRefused), "use at most 14 letters, digits, dots, dashes and underscores"
	case "driver.overlay.vxlanid_list", "bridge.default_bridge":
		return optionIgnored, ""
	case "bridge.name":
		return choose(bridge, optionPassed, optionIgnored), ""
	case "bridge.enable_icc":
		return choose(bridge, optionPassed, choose(value == "true", optionSatisfied, optionRefused)), useBridge
	case "bridge.enable_ip_masquerade":
		if spec.IsOnHostSegment() { // which never masquerades
			return choose(value == "false", optionSatisfied, optionIgnored), ""
		}
		return choose(value == "true", optionSatisfied, refusedUnlessInternal), "outgoing traffic is always masqueraded; make the network internal, or use the options driver=ipvlan and ipvlan_mode=l3 for routed addresses"
	case "bridge.host_binding_ipv4":
		addr, err := netip.ParseAddr(value)
		return choose(bridge, optionPassed, choose(err == nil && addr.IsUnspecified(), optionSatisfied, refusedUnlessInternal)), "give the address with each port instead, as in -p 127.0.0.1:8080:80"
	case "host_ipv4", "host_ipv6":
		return choose(bridge, optionPassed, refusedUnlessInternal), useBridge
	case "bridge.gateway_mode_ipv4", "bridge.gateway_mode_ipv6":
		absent := strings.HasSuffix(name, "4") && !spec.IPv4 || strings.HasSuffix(name, "6") && !spec.IPv6
		return choose(value == "nat", optionSatisfied, choose(absent, optionIgnored, refusedUnlessInternal)), "use nat, make the network internal, or use the options driver=ipvlan and ipvlan_mode=l3 for routed addresses"
	case "bridge.inhibit_ipv4":
		return choose(value == "false", optionSatisfied, refusedUnlessInternal), "make the network internal, or use the option driver=macvlan for an external gateway"
	case "bridge.trusted_host_interfaces":
		return choose(value == "", optionSatisfied, refusedUnlessInternal), "containers cannot be reached by direct routing; use their published ports"
	}
	return choose(strings.HasPrefix(name, "windowsshim."), optionIgnored, optionPassed), ""
}

// prefixForName returns the prefix from which Docker derives the interface name that an endpoint
// requests. A plugin can return only a prefix, to which Docker appends the lowest free number.
func prefixForName(name string) (string, error) {
	prefix, ok := strings.CutSuffix(name, "0")
	if !ok || !interfacePrefix.MatchString(prefix) {
		return "", overlay.Errorf(overlay.Unsupported, "cannot name the interface %q (interface_name, %s): Docker lets a network plugin choose only a prefix, and appends 0; use a name such as lan0, or remove the setting", name, optionIfname)
	}
	return prefix, nil
}
