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

// Service is one of such a network, and what stands behind it.
type Service struct {
	Name, Network string
	Used          int // backends in rotation, as far as is known
	Out           []Backend
}

// Backend is a workload behind a service that gets no new connections.
type Backend struct {
	Workload, Node string
	Enter          string // as in UnresponsiveWorkload; "" on another node
	Port           overlay.ProtoPort
	// why it is out of rotation, as in services; "" where it takes no connection though it is in it
	Reason string
	Detail string
}

// services are those of networks of workloads here, each tried by one of these that answers.
func (l workloadReader) services(
	ctx context.Context, unresponsive []UnresponsiveWorkload,
) (out []Service) {
	ctx, cancel := context.WithTimeout(ctx, tryTime)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	slots := make(chan struct{}, tryWidth)
	for id, z := range l.zones {
		client := slices.IndexFunc(l.endpoints, func(e overlay.Endpoint) bool {
			return e.NetworkID == id && e.State == overlay.EndpointReady && e.Namespace != "" &&
				!e.VM && !slices.ContainsFunc(unresponsive, func(s UnresponsiveWorkload) bool {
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

// backends are those of a service. To the first of those in rotation connections are tried from a
// namespace, unless that is "".
func (l workloadReader) backends(ctx context.Context, s *services.Service, from string) []Backend {
	port := probed(s)
	out := make([]Backend, len(s.Backends))
	var wg sync.WaitGroup
	for i, b := range s.Backends {
		out[i] = Backend{
			Workload: b.Workload, Node: l.name(b.Node), Enter: l.enter(b.Endpoint), Port: port,
			Reason: string(b.Out),
		}
		switch {
		case !b.Used:
			out[i].Detail = b.Detail
		case from != "" && port.Port != 0 && len(b.IPs) > 0 && i < mostTried:
			wg.Go(func() {
				out[i].Detail = reason(probe.TCP(ctx, datapath.NS{Path: from},
					netip.AddrPortFrom(b.IPs[0], port.Port)))
			})
		}
	}
	wg.Wait()
	return out
}

// probed is where backends of a service are expected to take connections; none of one by UDP.
func probed(s *services.Service) (at overlay.ProtoPort) {
	for _, p := range s.KnownPorts() {
		if p.Proto == "tcp" {
			return overlay.ProtoPort{Proto: p.Proto, Port: p.Target}
		}
	}
	return at
}

// backends names services that nobody answers for.
func backends(w Workloads) (out findings) {
	const name = "services"
	for _, s := range w.Services {
		if s.Used > 0 {
			continue
		}
		if len(s.Out) == 0 {
			out.add(name, overlay.Warning, s.more(),
				"the service %s of network %s has nothing behind it", s.Name, s.Network)
			continue
		}
		var why []string
		for _, b := range s.Out {
			text := fmt.Sprintf("%s on %s is %s", b.Workload, b.Node, b.Reason)
			if b.Reason == "" {
				text = fmt.Sprintf("%s on %s takes no connection", b.Workload, b.Node)
			}
			if b.Detail != "" {
				text += " (" + b.Detail + ")"
			}
			why = append(why, text)
		}
		out.add(name, overlay.Problem, s.mend(),
			"nobody answers for the service %s of network %s: %s", s.Name, s.Network,
			strings.Join(why, "; "))
	}
	if len(w.Services) == 0 {
		return nil
	}
	return out.orGood(name, "each has a backend that answers")
}

// more is what gives a service another backend.
func (s Service) more() string {
	return fmt.Sprintf("heddle attach NAME --network %s --service %s", s.Network, s.Name)
}

// mend is what brings the first of a service's backends back.
func (s Service) mend() string {
	switch b := s.Out[0]; {
	case b.Reason == "draining":
		return "heddle node update --availability active " + b.Node
	case b.Reason == "suspended":
		return "heddle doctor   # on " + b.Node + ", which no other node reaches"
	case b.Reason == "leaving":
		return s.more()
	case b.Enter == "":
		return "heddle doctor   # on " + b.Node + ", which says how to look into " + b.Workload
	default:
		return fmt.Sprintf("%sPROGRAM   # what is to answer at %d/%s there", b.Enter, b.Port.Port,
			b.Port.Proto)
	}
}
