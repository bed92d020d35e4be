package netavark

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath/linux/rejectroute"
	"github.com/heddle-net/heddle/overlay"
)

// defaultMetric is the metric that Podman's bridge gives a route.
const defaultMetric = 100

// route is a value of --route.
type route struct {
	Destination netip.Prefix
	Gateway     netip.Addr
	Metric      *int
	Type        string `json:"route_type"` // since Podman 6
}

var rejectTypes = map[string]rejectroute.Type{
	"blackhole":   rejectroute.Blackhole,
	"unreachable": rejectroute.Unreachable,
	"prohibit":    rejectroute.Prohibit,
}

func (r route) isUnicast() bool { return r.Type == "" || r.Type == "unicast" }

func (r route) rejectsAll() bool { return !r.isUnicast() && r.Destination.Bits() == 0 }

func (r route) metricOr(fallback int) int {
	if r.Metric == nil {
		return fallback
	}
	return *r.Metric
}

// gatewayRoutes returns the routes that the daemon adds.
func (n network) gatewayRoutes() (routes []overlay.StaticRoute) {
	for _, r := range n.Routes {
		if r.isUnicast() {
			routes = append(routes, overlay.StaticRoute{Destination: r.Destination, Gateway: r.Gateway, Metric: r.metricOr(0)})
		}
	}
	return routes
}

// rejectRoutes returns the routes that the plugin adds itself, so that they apply with a daemon of any version.
func (n network) rejectRoutes() (routes []rejectroute.Route, _ error) {
	for _, r := range n.Routes {
		if r.isUnicast() {
			continue
		}

		to, metric := r.Destination, r.metricOr(defaultMetric)
		kind, isKnown := rejectTypes[r.Type]
		switch {
		case !isKnown:
			return nil, overlay.Errorf(overlay.Unsupported,
				"route type %.60q is not supported; use a gateway, blackhole, unreachable or prohibit", r.Type)
		case !to.IsValid() || to != to.Masked():
			return nil, overlay.Errorf(overlay.Invalid, "invalid route destination %s: use a subnet such as 10.20.0.0/16", to)
		case r.Gateway.IsValid():
			return nil, overlay.Errorf(overlay.Invalid, "the %s route to %s cannot have a gateway; omit %s", r.Type, to, r.Gateway)
		case metric < 0 || metric > overlay.MaxMetric:
			return nil, overlay.Errorf(overlay.Invalid,
				"invalid route metric %d: must be between 0 and %d", metric, overlay.MaxMetric)
		}
		routes = append(routes, rejectroute.Route{Type: kind, Destination: to, Metric: uint32(metric)})
	}
	return routes, nil
}
