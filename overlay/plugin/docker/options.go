package docker

import (
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

const (
	optionPrefix = "com.docker.network."
	optionIfname = optionPrefix + "endpoint.ifname"

	natUnprotected = "nat-unprotected" // a gateway mode
)

// interfacePrefix matches what Docker can turn into an interface name by appending a number.
var interfacePrefix = regexp.MustCompile(`^[A-Za-z0-9_.-]{1,14}$`)

// ApplyOptions sets a network's driver options, given by Docker's names or heddle's. It returns the
// options that have no effect and are safe to ignore. Misspelled ones are left to
// NetworkSpec.Validate, which rejects them.
func ApplyOptions(spec *overlay.NetworkSpec, options map[string]string) (ignored []string, err error) {
	passed := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(options)) {
		value := options[key]
		if key == "encrypted" {
			spec.Encrypted = value != "false"
			continue
		}

		name, fromDocker := strings.CutPrefix(key, optionPrefix)
		if fromDocker && isBoolean(name) {
			b, err := strconv.ParseBool(value)
			if err != nil {
				return nil, overlay.Errorf(overlay.Invalid,
					"invalid value %q for option %s; use true or false", value, key)
			}
			value = strconv.FormatBool(b)
		}

		action, remedy := optionUnknown, ""
		if fromDocker {
			action, remedy = classifyOption(*spec, name, value)
		}
		if action == optionUnknown && isMeantForHeddle(key) {
			action = optionPassed
		}

		switch action {
		case optionUnknown:
			ignored = append(ignored, fmt.Sprintf("%.80s", url.PathEscape(key)))
		case optionNarrowed:
			ignored = append(ignored, name+"="+value)
		case optionPassed:
			passed[key] = value
		case optionOnlyStored:
			passed[key] = value
			ignored = append(ignored, name)
		case optionPrefixesInterfaces:
			spec.Labels[LabelInterfacePrefix] = value
		case optionIgnored:
			ignored = append(ignored, name)
		case optionRefused:
			return nil, overlay.Errorf(overlay.Unsupported,
				"option %s=%q is not supported on heddle's %s networks; %s", key, value, spec.Driver, remedy)
		case optionSatisfied: // nothing to do
		}
	}

	if len(passed) > 0 {
		spec.Options = overlay.Plain(spec.Driver, passed)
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
	optionOnlyStored // ignored, but part of the definitions of existing networks
	optionNarrowed   // the network is less open than the option asks for
	optionUnknown
	optionRefused
)

// classifyOption decides on the option com.docker.network.NAME. The remedy applies if it is refused.
func classifyOption(spec overlay.NetworkSpec, name, value string) (_ optionAction, remedy string) {
	if spec.Driver == overlay.DriverBridge && name == "bridge.name" { // the bridge is not in the host's namespace
		return optionOnlyStored, ""
	}
	if spec.Driver == overlay.DriverBridge && slices.Contains(bridgeOptions, name) {
		return optionPassed, ""
	}

	// Some settings concern traffic that leaves the network, and an internal network has none.
	refusedUnlessInternal := optionRefused
	if spec.Internal {
		refusedUnlessInternal = optionIgnored
	}
	const useBridge = "remove it, or add the option driver=bridge for a single-host network"

	switch name {
	case "enable_ipv4": // Docker has already decided which subnets the network gets
		return satisfiedIf(spec.IPv4 == (value == "true"), optionIgnored), ""
	case "enable_ipv6":
		return satisfiedIf(spec.IPv6 == (value == "true"), optionIgnored), ""
	case "advertise_addr_nmsgs", "advertise_addr_ms": // Docker sends the announcements itself
		return optionSatisfied, ""
	case "driver.mtu":
		return satisfiedIf(value == "0", optionPassed), ""
	case "driver.overlay.vxlanid_list", "bridge.default_bridge", "bridge.name":
		return optionIgnored, ""
	case "bridge.enable_icc":
		return satisfiedIf(value == "true", optionRefused), useBridge
	case "host_ipv4", "host_ipv6":
		return refusedUnlessInternal, useBridge

	case "container_iface_prefix":
		if interfacePrefix.MatchString(value) {
			return optionPrefixesInterfaces, ""
		}
		return satisfiedIf(value == "", optionRefused), "use at most 14 letters, digits, dots, dashes and underscores"

	case "bridge.enable_ip_masquerade":
		if spec.IsOnHostSegment() { // which never masquerades
			return satisfiedIf(value == "false", optionIgnored), ""
		}
		return satisfiedIf(value == "true", refusedUnlessInternal),
			"outgoing traffic is always masqueraded; make the network internal, or use the options driver=ipvlan and ipvlan_mode=l3 for routed addresses"

	case "bridge.host_binding_ipv4":
		addr, err := netip.ParseAddr(value)
		return satisfiedIf(err == nil && addr.IsUnspecified(), refusedUnlessInternal),
			"give the address with each port instead, as in -p 127.0.0.1:8080:80"

	case "bridge.gateway_mode_ipv4", "bridge.gateway_mode_ipv6":
		hasFamily := spec.IPv6
		if name == "bridge.gateway_mode_ipv4" {
			hasFamily = spec.IPv4
		}
		return classifyGatewayMode(value, hasFamily, spec.Internal)

	case "bridge.inhibit_ipv4":
		return satisfiedIf(value == "false", refusedUnlessInternal),
			"make the network internal, or use the option driver=macvlan for an external gateway"

	case "bridge.trusted_host_interfaces":
		return satisfiedIf(value == "", refusedUnlessInternal),
			"containers cannot be reached by direct routing; use their published ports"
	}

	if strings.HasPrefix(name, "windowsshim.") {
		return optionIgnored, ""
	}
	return optionUnknown, ""
}

// classifyGatewayMode decides on the gateway mode of one address family.
func classifyGatewayMode(mode string, hasFamily, internal bool) (_ optionAction, remedy string) {
	switch {
	case mode == "nat", mode == "isolated" && internal: // the host never has an address in the network
		return optionSatisfied, ""
	case !hasFamily || internal:
		return optionIgnored, ""
	case mode == natUnprotected:
		return optionNarrowed, ""
	}
	return optionRefused, "use nat, make the network internal, or use the options driver=ipvlan and ipvlan_mode=l3 for routed addresses"
}

// bridgeOptions are the options that only heddle's bridge driver implements.
var bridgeOptions = []string{
	"bridge.enable_icc", "bridge.host_binding_ipv4", "host_ipv4", "host_ipv6",
}

// satisfiedIf returns optionSatisfied if the condition holds, and otherwise the given action.
func satisfiedIf(condition bool, otherwise optionAction) optionAction {
	if condition {
		return optionSatisfied
	}
	return otherwise
}

// prefixForName returns the prefix from which Docker derives the interface name that an endpoint
// requests. A plugin can return only a prefix, to which Docker appends the lowest free number.
func prefixForName(name string) (string, error) {
	prefix, ok := strings.CutSuffix(name, "0")
	if !ok || !interfacePrefix.MatchString(prefix) {
		return "", overlay.Errorf(overlay.Unsupported,
			"cannot name the interface %q (interface_name, %s): Docker lets a network plugin choose only a prefix, and appends 0; use a name such as lan0, or remove the setting",
			name, optionIfname)
	}
	return prefix, nil
}
