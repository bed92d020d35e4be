//go:build linux

package trace

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/diag/doctor"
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

// emptyService returns the service that publishes a port, if it has no backends.
func (n Node) emptyService(port overlay.ProtoPort) *emptyService {
	for _, z := range n.Zones {
		for _, s := range z.Services() {
			if len(s.Backends) == 0 && !z.Internal && slices.ContainsFunc(s.PortsOn(n.Name), hasPort(port)) {
				return &emptyService{id: s.ID, network: z.Name, name: s.Name, last: n.LastBackends[s.ID]}
			}
		}
	}
	return nil
}

// fault returns a stage with the fault that the service has no backends.
func (s emptyService) fault(stage tracing.Stage) tracing.Stage {
	found := fmt.Sprintf("service %s has no backends", s.name)
	if s.last == (services.LastBackend{}) {
		return faulty(stage, found, doctor.AddBackendCommand(s.network, s.name))
	}
	return faulty(stage, fmt.Sprintf("%s; the last one was %s on %s", found, s.last.Workload, s.last.Node),
		shell.Command("docker start %s   # on %s, or start it as before", s.last.Workload, s.last.Node))
}
