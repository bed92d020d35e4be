//go:build linux

package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/probe"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
)

// Service is a service in a network that local workloads are attached to.
type Service struct {
	Name, Network string
	Used          int // active backends that did not fail a probe
	Out           []Backend
}

// Backend is a backend that receives no new connections.
type Backend struct {
	Workload, Node string
	Enter          string // see UnresponsiveWorkload; "" on another node
	Port           overlay.ProtoPort
	// Reason is why the backend is inactive, as in package services. It is "" if the backend is
	// active but does not accept connections.
	Reason string
	Detail string
}

// services returns the services in the networks of local workloads. Each is probed from a
// responsive local workload, if there is one.
func (l workloadReader) services(
	ctx context.Context, unresponsive []UnresponsiveWorkload,
) (out []Service) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	slots := make(chan struct{}, probeConcurrency)
	for id, z := range l.zones {
		client := slices.IndexFunc(l.endpoints, func(e overlay.Endpoint) bool {
			return e.NetworkID == id && e.State == overlay.EndpointReady && e.Namespace != "" &&
				!e.VM && e.Device == nil && !slices.ContainsFunc(unresponsive, func(s UnresponsiveWorkload) bool {
				return s.Name == e.Name
			})
		})
		for _, s := range z.Services() {
			wg.Go(func() {
				slots <- struct{}{}
				defer func() { <-slots }()
				from := ""
				if client >= 0 {
					from = l.endpoints[client].Namespace
				}
				row := Service{Name: s.Name, Network: z.Name}
				for _, b := range l.backends(ctx, s, from) {
					if b.Reason == "" && b.Detail == "" {
						row.Used++
					} else {
						row.Out = append(row.Out, b)
					}
				}
				mu.Lock()
				defer mu.Unlock()
				out = append(out, row)
			})
		}
	}
	wg.Wait()
	slices.SortFunc(out, func(a, b Service) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// backends returns a service's backends. Unless from is "", it connects from that namespace to the
// active ones among the first maxProbedBackends.
func (l workloadReader) backends(ctx context.Context, s *services.Service, from string) []Backend {
	port := probePort(s)
	out := make([]Backend, len(s.Backends))
	var wg sync.WaitGroup
	for i, b := range s.Backends {
		out[i] = Backend{
			Workload: b.Workload, Node: l.name(b.Node), Enter: l.enter(b.Endpoint), Port: port,
			Reason: string(b.Reason),
		}
		switch {
		case !b.Active:
			out[i].Detail = b.Detail
		case from != "" && port.Port != 0 && len(b.IPs) > 0 && i < maxProbedBackends:
			wg.Go(func() {
				out[i].Detail = reason(probe.TCP(ctx, datapath.NS{Path: from},
					netip.AddrPortFrom(b.IPs[0], port.Port)))
			})
		}
	}
	wg.Wait()
	return out
}

// probePort returns the TCP port on which a service's backends should accept connections, or the
// zero value if there is none.
func probePort(s *services.Service) (at overlay.ProtoPort) {
	for _, p := range s.KnownPorts() {
		if p.Proto == "tcp" {
			return overlay.ProtoPort{Proto: p.Proto, Port: p.Target}
		}
	}
	return at
}

// backends reports services that have no working backend.
func backends(w Workloads) (out findings) {
	const name = "services"
	for _, s := range w.Services {
		if s.Used > 0 {
			continue
		}
		if len(s.Out) == 0 {
			out.add(name, overlay.Warning, s.attachCommand(),
				"service %s in network %s has no backends", s.Name, s.Network)
			continue
		}
		var why []string
		for _, b := range s.Out {
			text := fmt.Sprintf("%s on %s is %s", b.Workload, b.Node, b.Reason)
			if b.Reason == "" {
				text = fmt.Sprintf("%s on %s does not accept connections", b.Workload, b.Node)
			}
			if b.Detail != "" {
				text += " (" + b.Detail + ")"
			}
			why = append(why, text)
		}
		out.add(name, overlay.Problem, s.fix(),
			"service %s in network %s has no working backend: %s", s.Name, s.Network,
			strings.Join(why, "; "))
	}
	if len(w.Services) == 0 {
		return nil
	}
	return out.orGood(name, "every service has a working backend")
}

// attachCommand returns the command that adds a backend to the service.
func (s Service) attachCommand() string {
	return fmt.Sprintf("heddle attach NAME --network %s --service %s", s.Network, s.Name)
}

// fix returns the command that restores the service's first inactive backend.
func (s Service) fix() string {
	switch b := s.Out[0]; {
	case b.Reason == "draining":
		return "heddle node update --availability active " + b.Node
	case b.Reason == "suspended":
		return "heddle doctor   # on " + b.Node + ", which the other nodes cannot reach"
	case b.Reason == "leaving":
		return s.attachCommand()
	case b.Enter == "":
		return "heddle doctor   # on " + b.Node + ", to check " + b.Workload
	default:
		return fmt.Sprintf("%sPROGRAM   # start the server that should listen on port %d/%s", b.Enter, b.Port.Port,
			b.Port.Proto)
	}
}
