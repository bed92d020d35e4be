//go:build linux

package doctor

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/probe"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/problem"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/services/health"
	"github.com/heddle-net/heddle/overlay/terms"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// Service is a service in a network that local workloads are attached to.
type Service struct {
	Name, Network string
	Working       int // active backends that did not fail a probe
	Failing       []Backend
	// MayBeDown is set if its label silences service-down. A node that has never seen a backend lists another code.
	MayBeDown bool
}

// Backend is a backend that is not healthy or receives no new connections.
type Backend struct {
	Workload, Node string
	Enter          string // see UnresponsiveWorkload; "" on another node
	Port           overlay.ProtoPort
	// Reason is why the backend is inactive, as in package services. It is "" if the backend is
	// active but does not accept connections.
	Reason services.Reason
	Detail string
	// LastResort is set if the backend is active despite Reason, and did not fail a probe.
	LastResort bool
	Listeners  string     // where a local backend that fails listens, or ""
	Addr       netip.Addr // at which it is probed; set only with Listeners
}

// services returns the services in the networks of local workloads. Each is probed from a
// responsive local workload, if there is one, or from the gateways if the network has a policy.
func (wr workloadReader) services(ctx context.Context, unresponsive []UnresponsiveWorkload) (all []Service) {
	ctx, cancel := withProbeTimeout(ctx, servicesTimeout)
	defer cancel()

	var mu sync.Mutex // guards all
	var wg sync.WaitGroup
	slots := make(chan struct{}, probeConcurrency)
	for _, z := range wr.zones {
		connect := wr.connector(z, unresponsive)
		for _, s := range z.Services() {
			if s.IsExternal() {
				continue
			}
			wg.Go(func() {
				slots <- struct{}{}
				defer func() { <-slots }()
				service := newService(s.Name, z.Name, wr.backends(ctx, s, connect))
				service.MayBeDown = strings.Contains(s.Labels[problem.LabelSilence], string(problem.ServiceDown))

				mu.Lock()
				defer mu.Unlock()
				all = append(all, service)
			})
		}
	}
	wg.Wait()

	slices.SortFunc(all, func(a, b Service) int { return strings.Compare(a.Name, b.Name) })
	return all
}

func newService(name, network string, backends []Backend) Service {
	s := Service{Name: name, Network: network}
	for _, b := range backends {
		if b.Reason == "" && b.Detail == "" {
			s.Working++
		} else {
			s.Failing = append(s.Failing, b)
		}
	}
	return s
}

// servicesTimeout bounds the probes of all services. It allows for a request to a backend's node,
// and for that node's wait for the backend.
const servicesTimeout = 3 * time.Second

// connectFunc connects to a backend. It returns why that failed, or "" if it succeeded or could not
// be tried.
type connectFunc func(context.Context, services.Backend, overlay.ProtoPort) string

// connector returns how to test the backends in a network, or nil if there is no way.
func (wr workloadReader) connector(z *zone.Zone, unresponsive []UnresponsiveWorkload) connectFunc {
	if z.Policy != nil {
		return wr.connectFromGateway
	}

	for _, e := range wr.endpoints {
		if e.NetworkID != z.ID || !canSendProbes(e) || isListed(unresponsive, e.Name) {
			continue
		}
		return func(ctx context.Context, b services.Backend, port overlay.ProtoPort) string {
			ctx, cancel := withProbeTimeout(ctx, probeTimeout)
			defer cancel()
			return causeOf(probe.TCP(ctx, datapath.NS{Path: e.Namespace}, netip.AddrPortFrom(b.IPs[0], port.Port)))
		}
	}
	return nil
}

// connectFromGateway asks a backend's node to connect to it, which a policy neither denies nor logs.
// Other checks report a node that does not respond.
func (wr workloadReader) connectFromGateway(ctx context.Context, b services.Backend, port overlay.ProtoPort) string {
	reply, err := wr.inspect(b.Node).TraceEnd(ctx, tracing.EndRequest{Backend: b.Endpoint, Own: port})
	if err != nil || reply.Answer == tracing.Answered {
		return ""
	}
	return reply.Answer
}

// backends returns a service's backends. Unless connect is nil, it tests the active ones among the
// first maxProbedBackends.
func (wr workloadReader) backends(ctx context.Context, s *services.Service, connect connectFunc) []Backend {
	port := probePort(s)
	canProbe := connect != nil && port.Port != 0

	all := make([]Backend, len(s.Backends))
	var wg sync.WaitGroup
	for i, b := range s.Backends {
		all[i] = Backend{
			Workload:   b.Workload,
			Node:       wr.nodeName(b.Node),
			Enter:      wr.enter(b.Endpoint),
			Port:       port,
			Reason:     b.Reason,
			Detail:     b.Detail,
			LastResort: b.IsLastResort() && b.Reason != services.Suspended,
		}
		if !b.Active {
			continue
		}

		if canProbe && len(b.IPs) > 0 && i < maxProbedBackends {
			wg.Go(func() {
				if cause := connect(ctx, b, port); cause != "" && ctx.Err() == nil { // otherwise it had too little time
					all[i].Detail = strings.TrimPrefix(b.Detail+"; "+cause, "; ")
					all[i].LastResort = false
				}
			})
		}
	}
	wg.Wait()

	for i, b := range all {
		if b.Enter != "" && b.Detail != "" {
			all[i].Listeners, all[i].Addr = wr.listeners(s.Backends[i].Endpoint)
		}
	}
	return all
}

// listeners describes the TCP sockets on which a local endpoint listens, and returns its first address.
func (wr workloadReader) listeners(id overlay.EndpointID) (string, netip.Addr) {
	i := slices.IndexFunc(wr.endpoints, func(e overlay.Endpoint) bool { return e.ID == id })
	all, _ := wr.kernel.ListenersIn(datapath.NS{Path: wr.endpoints[i].Namespace}, "tcp") // it may have exited
	return judge.DescribeListeners(all), cmp.Or(wr.endpoints[i].IPv4.Addr(), wr.endpoints[i].IPv6.Addr())
}

// probePort returns the TCP port on which a service's backends should accept connections, or the
// zero value if there is none.
func probePort(s *services.Service) overlay.ProtoPort {
	for _, p := range s.KnownPorts() {
		if p.Proto == "tcp" {
			return overlay.ProtoPort{Proto: p.Proto, Port: p.Target}
		}
	}
	return overlay.ProtoPort{}
}

// backends reports services that have no working backend, and the unhealthy containers of others.
func backends(w Workloads) (out findings) {
	const name = "services"
	if len(w.Services) == 0 {
		return nil
	}

	isAnySilenced := false
	for _, s := range w.Services {
		subject := problem.Service(s.Network, s.Name)
		if s.Working > 0 {
			for _, b := range s.Failing {
				if b.isUnhealthyContainer() {
					out.add(name, overlay.Warning, b.inspectCommand(),
						"service %s in network %s does not use a backend: %s", s.Name, s.Network, b)
				}
			}
			continue
		}
		if used := slices.DeleteFunc(slices.Clone(s.Failing), func(b Backend) bool { return !b.LastResort }); len(used) > 0 {
			out.add(name, overlay.Warning, s.lastResortFix(used[0]),
				"service %s in network %s uses a last resort, because it has no better backend: %s",
				s.Name, s.Network, strings.Join(texts(used), "; "))
			out.lastIs(problem.LastResort, subject)
			continue
		}

		switch {
		case len(s.Failing) > 0:
			out.add(name, overlay.Problem, s.fix(), "service %s in network %s has no working backend: %s",
				s.Name, s.Network, strings.Join(texts(s.Failing), "; "))
			code := problem.LastResort // only doctor's connection has failed
			if w.Down[subject] {
				code = problem.ServiceDown
			}
			out.lastIs(code, subject)
		case s.MayBeDown || w.Silenced[subject]:
			isAnySilenced = true
		default:
			out = append(out, s.withoutBackends(w.Down[subject])...)
		}
	}

	if isAnySilenced { // silence is not success
		return out
	}
	return out.orGood(name, "every service has a working backend")
}

func (s Service) withoutBackends(hasLostThem bool) findings {
	code, fix := problem.ServiceEmpty, AddBackendCommand(s.Network, s.Name)
	if hasLostThem {
		code = problem.ServiceDown
		fix = shell.Command("heddle service rm %s/%s   # only if its project is finished; otherwise start its containers again", s.Network, s.Name)
	}
	out := finding("services", overlay.Warning, fix, "service %s in network %s has no backends", s.Name, s.Network)
	out.lastIs(code, problem.Service(s.Network, s.Name))
	return out
}

// String says why the backend receives no new connections.
func (b Backend) String() string {
	text := fmt.Sprintf("%s on %s is %s", b.Workload, b.Node, terms.BackendState.Text(string(b.Reason)))
	if b.Reason == "" {
		text = fmt.Sprintf("%s on %s does not accept connections", b.Workload, b.Node)
	}
	if b.Detail != "" {
		text += " (" + b.Detail + ")"
	}
	return text
}

func (b Backend) isUnhealthyContainer() bool {
	return b.Reason == services.Unhealthy && health.IsFromEngine(b.Detail)
}

// inspectCommand returns the command that shows a container's state and its last health checks.
func (b Backend) inspectCommand() string {
	return shell.Command("docker inspect --format '{{json .State}}' %s   # on %s, or the same with podman", b.Workload, b.Node)
}

// AddBackendCommand returns the command that adds a backend to a service.
func AddBackendCommand(network, service string) string {
	return shell.Command("heddle attach NAME --network %s --service %s   # or, with Docker or Compose, start a container with the label heddle.service=%[2]s",
		network, service)
}

// lastResortFix returns the next step for a backend that is in use as a last resort.
func (s Service) lastResortFix(b Backend) string {
	if health.IsFromEngine(b.Detail) {
		return b.inspectCommand()
	}
	return shell.Command("heddle service inspect %s/%s   # if the backends are only slow, raise --health-timeout", s.Network, s.Name)
}

// fix returns the command that restores the service's first inactive backend.
func (s Service) fix() string {
	b := s.Failing[0]
	switch b.Reason {
	case services.Drained:
		return "heddle endpoint activate " + shell.Quote(b.Workload) + "   # on " + b.Node
	case services.Draining:
		return "heddle node update --availability active " + shell.Quote(b.Node)
	case services.Suspended:
		if b.Detail != "" { // perhaps only this node's data path is impaired
			return "heddle doctor   # on " + b.Node
		}
		return "heddle doctor   # on " + b.Node + ", which the other nodes cannot reach"
	case services.CutOff:
		return "heddle endpoint update " + shell.Quote(b.Workload) + " --tag-add TAG   # on " + b.Node
	case services.Leaving:
		return AddBackendCommand(s.Network, s.Name)
	}

	if health.IsFromEngine(b.Detail) {
		return b.inspectCommand()
	}
	if b.Enter == "" {
		return "heddle doctor   # on " + b.Node + ", to check " + b.Workload
	}
	if b.Listeners != "" {
		return fmt.Sprintf("%sss -ltnp   # it listens on %s; its server must accept connections on %s", b.Enter, b.Listeners, datapath.Wildcard(b.Addr, b.Port.Port))
	}
	return fmt.Sprintf("%sPROGRAM   # start the server that should listen on port %d/%s",
		b.Enter, b.Port.Port, b.Port.Proto)
}
