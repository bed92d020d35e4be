package agent

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/admission"
	"github.com/heddle-net/heddle/overlay/plan"
)

// endpoint is a local endpoint. It is owned by the loop.
type endpoint struct {
	Row
	state     overlay.EndpointState
	drain     *drain          // non-nil while the endpoint is draining
	asBackend *overlay.Record // see backendRecord
	dnsReport *dnsReport      // non-nil until the engine has reported its DNS servers
	start     *containerStart // non-nil until the peers know the container's names and health

	// changing is closed when the pending operation finishes: an attach, a detach, the endpoint's
	// loss or a record update. It is nil if there is none.
	changing chan struct{}

	attachUnlogged bool         // see logAttached
	confirmed      confirmation // see confirm
	drainLeaseEnd  time.Time    // see LeaseDrain

	lostSince time.Time // LostAt, if this daemon has set it

	isClosing   bool // see overlay.ConnectionsClosing
	hadPorts    bool // its runtime has removed them
	isMigrating bool
}

// beginChange starts an operation that other operations on the endpoint must wait for.
func (e *endpoint) beginChange() { e.changing = make(chan struct{}) }

// endChange finishes the pending operation and wakes its waiters.
func (e *endpoint) endChange() {
	close(e.changing)
	e.changing = nil
}

// isLost reports whether the endpoint's namespace is gone.
func (e *endpoint) isLost() bool { return e.state == overlay.EndpointLost }

// location returns where the endpoint's workload runs.
func (e *endpoint) location() admission.Location {
	return admission.Location{NS: e.Namespace, ManagedNS: e.ManagedNS, Host: e.Host}
}

// hasExternalNamespace reports whether the namespace was created outside heddle, and so may
// disappear at any time.
func (e *endpoint) hasExternalNamespace() bool {
	return e.ManagedNS == "" && !e.Host && !e.Namespace.IsVM() && !e.isDevice()
}

// planned converts the endpoint to the planner's input type.
func (e *endpoint) planned() plan.Endpoint {
	publish := e.Publish
	if e.isClosing {
		publish = nil
	}
	return plan.Endpoint{
		ID:           e.ID,
		Network:      e.Network,
		MAC:          e.MAC,
		IPs:          e.IPs,
		Allow:        e.Allow,
		Taken:        e.SharedIPs,
		Namespace:    e.Namespace,
		NetnsName:    e.ManagedNS,
		Host:         e.Host,
		IfName:       e.IfName,
		HandoverName: e.HostIfName,
		Priority:     e.Priority,
		Routing:      e.Routing,
		Publish:      publish,
		Detaching:    e.DrainDeadline != 0,
		Tap:          e.Tap,
		Labels:       e.Labels,
		Tags:         e.Tags,
		EngineRoutes: e.AddressesNotKept,
		Device:       e.plannedDevice(),
		Bandwidth:    e.Bandwidth,
	}
}

// record returns the unsigned record that describes the endpoint to other nodes.
func (e *endpoint) record() overlay.Record {
	r := overlay.Record{
		Endpoint: e.ID,
		Workload: e.Workload,
		MAC:      e.MAC,
		IPs:      e.IPs,
		Names:    append([]string{e.Workload}, e.allAliases()...),
		Service:  e.Service,
		Labels:   e.Labels,
		Health:   e.Health,
		Since:    e.HealthSince,
		Taken:    e.SharedIPs,
		VM:       e.Namespace.IsVM(),
		Host:     e.Host,
		Device:   e.device(),
		Tags:     e.Tags,
	}
	if e.isClosing {
		r.Connections = overlay.ConnectionsClosing
	}
	if r.VM {
		e.addMigratingOptions(&r)
	}
	return r
}

// tombstone returns the unsigned record that marks the endpoint as deleted.
func (e *endpoint) tombstone(connections overlay.Connections) overlay.Record {
	return overlay.Record{Endpoint: e.ID, Workload: e.Workload, Deleted: true, Connections: connections}
}

// owners returns the owners of the kernel objects that the endpoint depends on.
func (e *endpoint) owners() []datapath.Owner {
	owners := []datapath.Owner{datapath.Owner(e.Network), datapath.Owner(e.ID)}
	if e.ManagedNS != "" {
		owners = append(owners, plan.NamespaceOwner(e.ManagedNS))
	}
	if e.isDevice() {
		owners = append(owners, plan.DevicesOwner)
	}
	if len(e.Publish) > 0 {
		owners = append(owners, plan.PublishOwner)
	}
	return owners
}

// request returns the request that reattaches the endpoint in the namespace of pid. It omits the
// addresses, which are kept for the workload's name.
func (e *endpoint) request(pid int) overlay.AttachRequest {
	r := overlay.AttachRequest{
		Name:      e.Workload,
		Network:   string(e.Network),
		PID:       pid,
		Container: e.Container,
		IfName:    e.IfName,
	}
	for _, o := range options {
		if !o.allocated {
			o.load(&r, &e.Row)
		}
	}
	return r
}
