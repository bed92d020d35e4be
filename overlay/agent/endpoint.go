package agent

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/agent/ports"
	"github.com/heddle-net/heddle/overlay/plan"
)

// endpoint is one of this node's own endpoints.
type endpoint struct {
	Row
	state   overlay.EndpointState
	leaving *leaving // nil unless it is being detached, and has a grace

	// changing is closed when what is under way with it has ended: an attach, a detach, its loss,
	// or a change of its record. It is nil when nothing is.
	changing chan struct{}
}

// beginChange marks that something is under way, which others wait for.
func (e *endpoint) beginChange() { e.changing = make(chan struct{}) }

// endChange lets those go on who wait.
func (e *endpoint) endChange() {
	close(e.changing)
	e.changing = nil
}

// place is where its workload is.
func (e *endpoint) place() admission.Place {
	return admission.Place{NS: e.Namespace, Make: e.Make, Host: e.Host}
}

// hasGivenNamespace says whether it is in a namespace that somebody else has made, and may end.
func (e *endpoint) hasGivenNamespace() bool {
	return e.Make == "" && !e.Host && !e.Namespace.IsVM()
}

// planned is the endpoint as a plan has it.
func (e *endpoint) planned() plan.Endpoint {
	return plan.Endpoint{
		ID: e.ID, Network: e.Network, MAC: e.MAC, IPs: e.IPs, Allow: e.Allow, Taken: e.Taken,
		Namespace: e.Namespace, Make: e.Make, Host: e.Host, IfName: e.IfName, Handed: e.HostIfName,
		Priority: e.Priority, Publish: e.Publish, Leaves: e.Leaving != 0, Tap: e.Tap,
		Labels: e.Labels, EngineRoutes: e.AddressesNotKept,
	}
}

// record is what others are told of it.
func (e *endpoint) record() overlay.Record {
	return overlay.Record{
		Endpoint: e.ID, Workload: e.Workload, MAC: e.MAC, IPs: e.IPs,
		Names:   append([]string{e.Workload}, e.Aliases...),
		Service: e.Service, Labels: e.Labels, Health: e.Health, Since: e.Since, Taken: e.Taken,
		VM: e.Namespace.IsVM(),
	}
}

// owners are those whose objects the endpoint needs.
func owners(e *endpoint) []datapath.Owner {
	o := []datapath.Owner{datapath.Owner(e.Network), datapath.Owner(e.ID)}
	if e.Make != "" {
		o = append(o, plan.NamespaceOwner(e.Make))
	}
	if len(e.Publish) > 0 {
		o = append(o, plan.PublishOwner)
	}
	return o
}

// request asks for the endpoint anew, at a process. Addresses are kept for its name.
func (e *endpoint) request(pid int) overlay.AttachRequest {
	return overlay.AttachRequest{
		Name: e.Workload, Network: string(e.Network), PID: pid, Container: e.Container,
		Aliases: e.Aliases, Service: e.Service, Labels: e.Labels,
		IfName: e.IfName, GwPriority: e.Priority, Publish: e.Publish, Health: e.Check,
		Allow: e.Allow,
	}
}

// isAsked says whether a repeated request asks for the endpoint as it is, as far as it says how.
func (e *endpoint) isAsked(r overlay.AttachRequest, t target) bool {
	return e.Namespace == t.NS && e.Make == t.Make && e.PID == t.session &&
		(r.IfName == "" || r.IfName == e.IfName) && (r.Tap == overlay.Tap{} || r.Tap == e.Tap) &&
		ports.Same(r.Publish, e.Publish) && (r.MAC.IsZero() || r.MAC == e.MAC) &&
		!slices.ContainsFunc(named(r), func(ip netip.Addr) bool {
			return !slices.Contains(e.IPs, ip)
		}) &&
		(len(r.Aliases) == 0 || slices.Equal(r.Aliases, e.Aliases)) &&
		(len(r.Labels) == 0 || maps.Equal(r.Labels, e.Labels)) &&
		(r.Service == "" || r.Service == e.Service) &&
		(r.Health.Kind == "" || r.Health.DefaultHealth() == e.Check.DefaultHealth()) &&
		(r.GwPriority == 0 || r.GwPriority == e.Priority)
}
