package netavark

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/heddle-net/heddle/overlay"
)

// These options stay in Podman's definition of a network, and so apply to one host's containers.
const (
	optionSocket         = "socket" // the daemon's socket
	optionIsolate        = "isolate"
	optionMetric         = "metric"
	optionNoDefaultRoute = "no_default_route"
	optionDisableDNS     = "disable_dns"
)

var hostOptions = []string{optionSocket, optionIsolate, optionMetric, optionNoDefaultRoute, optionDisableDNS}

// isOn reports whether a Boolean option is true.
func (n network) isOn(option string) bool {
	on, _ := strconv.ParseBool(n.Options[option]) // validate has checked it
	return on
}

// validate checks the settings that are not passed to the heddle network.
func (n network) validate() error {
	if !slices.Contains([]string{"", "none", "host-local"}, n.IPAM.Driver) {
		return overlay.Errorf(overlay.Unsupported,
			"--ipam-driver %.60s is not supported, because heddle assigns the addresses of containers; omit it", n.IPAM.Driver)
	}

	for _, option := range []string{optionIsolate, optionNoDefaultRoute, optionDisableDNS} {
		value, given := n.Options[option]
		if !given || option == optionIsolate && (value == "strict" || value == "") {
			continue
		}
		if _, err := strconv.ParseBool(value); err != nil {
			return overlay.Errorf(overlay.Invalid, "invalid option %s=%.60q; use true or false", option, value)
		}
	}

	if n.isOn(optionDisableDNS) && len(n.Nameservers) > 0 {
		return overlay.Errorf(overlay.Invalid, "cannot use --dns with --disable-dns; remove one of them")
	}
	if _, err := n.routing(); err != nil {
		return err
	}
	if _, err := n.rejectRoutes(); err != nil {
		return err
	}
	return overlay.DNSServers{Network: n.Nameservers}.Validate()
}

// routing returns the routes that the network's containers get.
func (n network) routing() (overlay.Routing, error) {
	r := overlay.Routing{NoDefault: n.isOn(optionNoDefaultRoute), Static: n.gatewayRoutes()}
	if slices.ContainsFunc(n.Routes, route.rejectsAll) {
		r.Metric = defaultMetric // the user chose that route's metric relative to this one
	}
	if value, given := n.Options[optionMetric]; given {
		metric, err := strconv.Atoi(value)
		if err != nil || metric < 0 {
			return r, overlay.Errorf(overlay.Invalid,
				"invalid option metric=%.60q: must be between 0 and %d", value, overlay.MaxMetric)
		}
		r.Metric = max(metric, 1) // IPv6 has no metric 0
	}
	return r, r.Validate()
}

// checkGateways returns an error if containers cannot reach the gateway of a route.
func (n network) checkGateways() error {
	for _, route := range n.gatewayRoutes() {
		isInSubnet := slices.ContainsFunc(n.Subnets, func(s subnet) bool { return s.Subnet.Contains(route.Gateway) })
		if !isInSubnet && !route.Gateway.IsLinkLocalUnicast() {
			return overlay.Errorf(overlay.Invalid,
				"gateway %s of the route to %s is not in a subnet of network %s; create the network with another --route",
				route.Gateway, route.Destination, n.Name)
		}
	}
	return nil
}

// warnings describes how the heddle network differs from what Podman's bridge would be.
func (n network) warnings(row overlay.NetworkRow) (lines []string) {
	if row.Internal && !n.Internal {
		lines = append(lines, fmt.Sprintf(
			"heddle network %s already exists and is internal; for external access, run `podman network rm %[1]s` and `heddle network rm %[1]s`, and create it again",
			n.Name))
	}
	if n.IPAM.Driver == "none" {
		lines = append(lines,
			"--ipam-driver none has no effect, because heddle forwards only for addresses that it knows; choose a container's address with --ip, or add some with the endpoint option allow-address")
	}
	if isolate, err := strconv.ParseBool(n.Options[optionIsolate]); err == nil && !isolate {
		lines = append(lines,
			"-o isolate=false has no effect, because heddle's networks are always isolated; connect a container to each network that it must reach")
	}
	if n.Interface != "" {
		lines = append(lines,
			"--interface-name has no effect, because the network's bridge is in a namespace of its own; omit it, or use -o parent for a macvlan or ipvlan network")
	}

	perFamily := map[int]int{}
	for _, s := range n.Subnets {
		perFamily[s.Subnet.Addr().BitLen()]++
	}
	if len(perFamily) < len(n.Subnets) {
		lines = append(lines,
			"a container gets one address per family, and routes to the other subnets; choose its subnet with --ip")
	}
	return lines
}

// maxExcluded limits the auxiliary addresses that stand for a range, because every node stores them.
const maxExcluded = 512

// convert returns heddle's form of the subnet. A range becomes the smallest prefix that covers it,
// and the rest of that prefix becomes auxiliary addresses.
func (s subnet) convert() (overlay.Subnet, error) {
	out := overlay.Subnet{Prefix: s.Subnet, Gateway: s.Gateway}
	if s.Range == (leaseRange{}) {
		return out, nil
	}
	first, last := s.Range.First, s.Range.Last
	if !s.Subnet.Contains(first) || !s.Subnet.Contains(last) || last.Less(first) {
		return out, overlay.Errorf(overlay.Invalid,
			"invalid --ip-range %s-%s: use two addresses of subnet %s, the lower one first", first, last, s.Subnet)
	}

	for bits := last.BitLen(); !out.Range.Contains(first); bits-- {
		out.Range = netip.PrefixFrom(last, bits).Masked()
	}
	// Podman omits the first address of a range in CIDR notation.
	if isCIDR := first.Compare(out.Range.Addr().Next()) <= 0 && last == overlay.LastAddr(out.Range); isCIDR {
		return out, nil
	}

	if !out.Gateway.IsValid() {
		out.Gateway = s.Subnet.Addr().Next()
	}
	out.Aux = map[string]netip.Addr{}
	for ip := out.Range.Addr(); out.Range.Contains(ip); ip = ip.Next() {
		isBroadcast := ip.Is4() && ip == overlay.LastAddr(s.Subnet)
		switch {
		case ip == first:
			ip = last
		case len(out.Aux) == maxExcluded:
			return out, overlay.Errorf(overlay.Unsupported,
				"--ip-range %s-%s omits more than %d addresses of %s; use CIDR notation, such as 10.20.1.0/24",
				first, last, maxExcluded, out.Range)
		case ip != s.Subnet.Addr() && ip != out.Gateway && !isBroadcast:
			out.Aux[fmt.Sprint("outside-ip-range-", len(out.Aux)+1)] = ip
		}
	}
	return out, nil
}
