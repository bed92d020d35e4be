//go:build linux

package trace

import (
	"context"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/services"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// emptyService is a service without backends.
type emptyService struct {
	id            overlay.ServiceID
	network, name string
	last          services.LastBackend // zero if none is known
}

// emptyService returns the service that publishes a port, if it has no backends, and what became of its last one.
func (n Node) emptyService(ctx context.Context, port overlay.ProtoPort) (_ *emptyService, last holder) {
	ctx, cancel := context.WithTimeout(ctx, n.probeTime())
	defer cancel()

	for _, z := range n.Zones {
		for _, s := range z.Services() {
			if len(s.Backends) == 0 && !z.Internal && slices.ContainsFunc(s.PortsOn(n.Name), hasPort(port)) {
				empty := &emptyService{id: s.ID, network: z.Name, name: s.Name, last: n.LastBackends[s.ID]}
				if last.name = empty.last.Workload; last.name != "" {
					last.node = n.describeNode(z, holderNode{id: n.nodeNamed(empty.last.Node), name: empty.last.Node})
					n.ask(ctx, tracing.HolderQuery{Network: z.ID, Workload: last.name}, &last)
				}
				return empty, last
			}
		}
	}
	return nil, last
}

// fault returns a stage with the fault that the service has no backends. f has what is known about the cause.
func (s emptyService) fault(stage tracing.Stage, f failure) tracing.Stage {
	f.network = &overlay.Network{NetworkSpec: overlay.NetworkSpec{Name: s.network}}
	f.service = &services.Service{Service: overlay.Service{ServiceSpec: overlay.ServiceSpec{Name: s.name}}}
	c := f.noHolder()

	found, fix := fmt.Sprintf("service %s has no backends", s.name), c.asMend(shell.Command("heddle service ps %s/%s", s.network, s.name))
	if s.last != (services.LastBackend{}) {
		found += fmt.Sprintf("; the last one was %s on %s", s.last.Workload, s.last.Node)
	}
	if a := f.own.absence; a != nil {
		found += fmt.Sprintf("; container %s on %s %s", a.Container, a.Node, a.Reason)
	} else if f.last.name != "" {
		fix += "; " + c.reason
	}
	return faulty(stage, found, fix)
}
