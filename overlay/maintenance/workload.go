package maintenance

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/internal/composelabel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/policy"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Workload holds the facts about the endpoints of one local workload.
type Workload []Endpoint

// Endpoint holds the facts about a workload in one network.
type Endpoint struct {
	Record      overlay.Record // with the tags that count under the policy
	Network     overlay.Network
	Attached    bool
	Health      health.Status       // as if it were not drained
	NodeDrained bool                // its node is drained
	OwnPorts    bool                // it has published ports of its own
	Services    []*services.Service // those that select it
	Replicas    []*overlay.Record   // see AreReplicas
	Unbound     string              // what it should listen on and does not, such as "port 80/tcp"
}

// AreReplicas reports whether two workloads of a network share a DNS name, in the same Compose project if any.
func AreReplicas(a, b *overlay.Record) bool {
	isShared := func(name string) bool { return slices.Contains(b.Names, name) }
	sameProject := a.Labels[composelabel.Project] == b.Labels[composelabel.Project]
	return a.Endpoint != b.Endpoint && sameProject && slices.ContainsFunc(a.Names, isShared)
}

// AreVersions reports whether two containers' labels are those of different versions of a Compose service.
func AreVersions(a, b map[string]string) bool {
	same := func(key string) bool { return a[key] == b[key] }
	return ShareComposeService(a, b) && (!same(composelabel.ConfigHash) || !same(composelabel.Image))
}

// ShareComposeService reports whether two containers' labels are those of the same Compose service.
func ShareComposeService(a, b map[string]string) bool {
	return a[composelabel.Service] != "" && a[composelabel.Service] == b[composelabel.Service] && a[composelabel.Project] == b[composelabel.Project]
}

// Readiness returns whether the workload can take over from its replicas, and if not, why.
func (w Workload) Readiness() (_ overlay.Readiness, reason string) {
	for _, e := range w {
		// Until the engine has reported on a container, its names and services are not known.
		if !e.Attached || e.Health.Engine == health.ContainerUnknown {
			return overlay.ReadinessWaiting, e.Record.Workload + " to be attached to network " + e.Network.Name
		}
	}

	var failure, awaited string
	for _, e := range w {
		failure, awaited = cmp.Or(failure, e.failure()), cmp.Or(awaited, e.awaited())
	}
	if failure = cmp.Or(failure, w.unknownService(), w.isolation()); failure != "" {
		return overlay.ReadinessFailed, failure
	}
	if awaited != "" {
		return overlay.ReadinessWaiting, awaited
	}
	return overlay.ReadinessReady, ""
}

// WhyNoSpare says why the workload cannot replace a drained node's, or returns "".
func (w Workload) WhyNoSpare() string {
	readiness, reason := w.Readiness()
	if readiness != overlay.ReadinessWaiting {
		return reason
	}

	for _, e := range w {
		if e.Unbound != "" {
			return fmt.Sprintf("%s does not listen on %s at its address in network %s", e.Record.Workload, e.Unbound, e.Network.Name)
		}
	}
	return "heddle is waiting for " + reason
}

func (e Endpoint) failure() string {
	name, check := e.Record.Workload, health.ParseVerdict(e.Health.Checked)
	mayStillStart := e.Health.Engine == health.ContainerStarting // its start period may be longer than heddle's
	switch {
	case e.NodeDrained:
		return fmt.Sprintf("the node of %s is drained; run `heddle node activate`", name)
	case e.Health.Engine == health.ContainerStopping:
		return e.stopping()
	case e.Health.Engine == health.ContainerUnhealthy:
		return name + " fails its health check; `docker inspect` or `podman inspect` shows the check's output"
	case check.State == overlay.HealthUnhealthy && !mayStillStart:
		return fmt.Sprintf("%s fails heddle's health check in network %s: %s", name, e.Network.Name, check.Cause)
	case !e.Network.Policy.Enforced():
		return ""
	}

	destinations := policy.DestinationsOf(e.Network.Policy)
	for _, s := range e.Services {
		if destinations.CutsOff(&e.Record, s.ServiceSpec) && !s.MayHaveNoClients() {
			return e.cutOff("no rule allows a client to reach it on the ports of service " + s.Name)
		}
	}

	standing := policy.StandingOf(e.Network.Policy, &e.Record)
	for _, r := range e.Replicas {
		if standing.FallsShortOf(policy.StandingOf(e.Network.Policy, r)) {
			return e.cutOff(fmt.Sprintf("the rules for its replica %s (%s) do not select it", r.Workload, tagsOf(r)))
		}
	}
	return ""
}

// ReasonCode returns the code of a reason that Readiness has given, or "" if it has none.
func (w Workload) ReasonCode(reason string) overlay.ErrorCode {
	for _, e := range w {
		switch reason {
		case e.stopping():
			return overlay.CodeStopping
		case e.toListen():
			return overlay.CodeNotListening
		}
	}
	return ""
}

func (e Endpoint) stopping() string { return e.Record.Workload + " is stopping" }

func (e Endpoint) toListen() string {
	return e.Record.Workload + " to listen on " + e.Unbound + " at its address in network " + e.Network.Name
}

func (e Endpoint) cutOff(why string) string {
	return fmt.Sprintf("%s (%s) is cut off by the policy of network %s: %s; correct its tags, or add a rule",
		e.Record.Workload, tagsOf(&e.Record), e.Network.Name, why)
}

func tagsOf(r *overlay.Record) string { return "tags: " + cmp.Or(overlay.Several(r.Tags), "none") }

func (e Endpoint) awaited() string {
	name, check := e.Record.Workload, health.ParseVerdict(e.Health.Checked)
	switch {
	case e.Health.Engine == health.ContainerPaused:
		return name + " to be unpaused"
	case e.Unbound != "":
		return e.toListen()
	case e.Health.Engine != "":
		return name + " to pass its health check"
	case check.State != overlay.HealthHealthy:
		return fmt.Sprintf("%s to pass heddle's health check (%s)", name, cmp.Or(check.Cause, "no result yet"))
	}
	return ""
}

// unknownService describes a service that the workload names and none of its networks has. A container's
// label names the service in all of its networks, so one is enough.
func (w Workload) unknownService() string {
	exists := map[string]bool{"": true}
	isExternal := map[string]bool{}
	for _, e := range w {
		for _, s := range e.Services {
			if s.IsExternal() {
				isExternal[s.Name] = true
			} else {
				exists[s.Name] = true
			}
		}
	}

	for _, e := range w {
		if name := e.Record.Service; !exists[name] && isExternal[name] {
			return fmt.Sprintf("%s names service %q, which is external and takes no backends; use another service", e.Record.Workload, name)
		}
		if !exists[e.Record.Service] {
			return fmt.Sprintf("%s names service %q, which does not exist in network %s; create it, or check the name with `heddle service ls`",
				e.Record.Workload, e.Record.Service, e.Network.Name)
		}
	}
	return ""
}

// isolation describes a workload that is of no use in any of its networks. One that only opens
// connections needs no inbound rule, unless a proxy routes to it.
func (w Workload) isolation() (failure string) {
	for _, e := range w {
		if !e.Network.Policy.Enforced() {
			return ""
		}
		switch standing := policy.StandingOf(e.Network.Policy, &e.Record); {
		case standing.IsIsolated():
			failure = e.cutOff("no rule allows connections to or from it")
		case HasRoutes(e.Record.Labels) && !standing.IsReachable():
			failure = e.cutOff("no rule allows Traefik to reach it")
		default:
			return ""
		}
	}
	return failure
}

// HasRoutes reports whether the labels of a workload or a service make Traefik route to it.
func HasRoutes(labels map[string]string) bool {
	enabled, _ := strconv.ParseBool(labels["traefik.enable"])
	return enabled
}

// ServerPorts returns groups of ports, of each of which the workload must listen on one. A service may
// have ports that a backend opens only later, as a proxy does when it has a certificate.
func (e Endpoint) ServerPorts() (groups [][]overlay.ProtoPort) {
	for _, s := range e.Services {
		var ports []overlay.ProtoPort
		for _, p := range s.KnownPorts() {
			ports = append(ports, overlay.ProtoPort{Proto: p.Proto, Port: p.Target})
		}
		groups = append(groups, ports, routedPorts(s.Labels))
	}
	groups = append(groups, routedPorts(e.Record.Labels))
	return slices.DeleteFunc(groups, func(ports []overlay.ProtoPort) bool { return len(ports) == 0 })
}

// routedPorts returns the TCP ports to which labels make Traefik route.
func routedPorts(labels map[string]string) (ports []overlay.ProtoPort) {
	if !HasRoutes(labels) {
		return nil
	}
	for key, value := range labels {
		key = strings.ToLower(key)
		isTCPPort := strings.HasSuffix(key, ".loadbalancer.server.port") && !strings.HasPrefix(key, "traefik.udp.")
		if port, err := strconv.ParseUint(value, 10, 16); isTCPPort && err == nil {
			ports = append(ports, overlay.ProtoPort{Proto: "tcp", Port: uint16(port)})
		}
	}
	slices.SortFunc(ports, func(a, b overlay.ProtoPort) int { return cmp.Compare(a.Port, b.Port) })
	return ports
}

// DrainWarnings returns what no other workload takes over from a drained endpoint.
func (e Endpoint) DrainWarnings() (warnings []string) {
	name := e.Record.Workload
	for _, s := range e.Services {
		if !slices.ContainsFunc(s.Backends, func(b services.Backend) bool { return b.Active }) {
			warnings = append(warnings, fmt.Sprintf(
				"%s was the last backend of service %s in network %s, which is now unavailable; start another, or run `heddle endpoint activate %[1]s`",
				name, s.Name, e.Network.Name))
		} else if slices.ContainsFunc(s.Backends, services.Backend.IsLastResort) {
			warnings = append(warnings, fmt.Sprintf(
				"without %s, service %s in network %s has only a last resort; check `heddle service ps %[3]s/%[2]s`, or run `heddle endpoint activate %[1]s`",
				name, s.Name, e.Network.Name))
		}
	}

	takesOver := func(r *overlay.Record) bool {
		state, _ := overlay.SplitHealth(r.Health)
		return state != overlay.HealthLeaving
	}
	if len(e.Services) == 0 && !slices.ContainsFunc(e.Replicas, takesOver) {
		warnings = append(warnings, fmt.Sprintf(
			"%s has no replica in service in network %s, so its names keep resolving to it", name, e.Network.Name))
	}
	if e.OwnPorts {
		warnings = append(warnings, fmt.Sprintf(
			"the ports that %s publishes itself stay open, because only a service's ports have other backends", name))
	}
	return warnings
}
