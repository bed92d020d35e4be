package overlay

import (
	"cmp"
	"net/netip"
	"time"
)

// Endpoint is one workload's attachment to one network, as listed by `heddle endpoint ls`.
// Interface and Namespace are set only on the endpoint's own node.
type Endpoint struct {
	ID          EndpointID        `json:"ID"`
	Name        string            `json:"Name"`
	Node        NodeID            `json:"NodeID"`
	NodeName    string            `json:"Node"`
	NetworkID   NetworkID         `json:"NetworkID"`
	NetworkName string            `json:"Network"`
	Driver      string            `json:"Driver,omitempty"` // Driver and Scope are the network's
	Scope       string            `json:"Scope,omitempty"`
	IPv4        netip.Prefix      `json:"IPv4,omitzero"`
	IPv6        netip.Prefix      `json:"IPv6,omitzero"`
	MAC         MAC               `json:",omitzero"`
	State       EndpointState     `json:"State"`
	Interface   string            `json:"Interface,omitempty"`
	Namespace   string            `json:"Namespace,omitempty"`
	Aliases     []string          `json:"Aliases,omitempty"`
	Service     string            `json:"Service,omitempty"`
	Health      string            `json:"Health,omitempty"`
	Publish     []Publish         `json:"Publish,omitempty"` // set only on its own node
	Labels      map[string]string `json:"Labels,omitempty"`
	// Tags omits those that the network's policy does not allow the endpoint's node to assign.
	Tags []string `json:"Tags,omitempty"`
	// IgnoredTags are those that Tags omits. They grant nothing, but still count for an exclusion.
	IgnoredTags []string `json:"IgnoredTags,omitempty"`
	// Allow lists additional addresses that it may use. It is set only on the endpoint's own node.
	Allow     Allowance    `json:"Allow,omitzero"`
	Container ContainerRef `json:"Container,omitzero"` // set only on its own node
	// VM is set for a virtual machine, and only on the endpoint's own node. Interface is then the
	// tap device, and Namespace is "vm:NAME".
	VM bool `json:"VM,omitempty"`
	// Host is set if the workload is its node's host.
	Host bool `json:"Host,omitempty"`
	// DNS is as requested. It is set only on the endpoint's own node.
	DNS bool `json:"DNS,omitempty"`
	// Device is set for a laptop or phone. Namespace then only forwards its packets.
	Device *Device `json:"Device,omitempty"`
	// Bandwidth is set only on the endpoint's own node.
	Bandwidth Bandwidth `json:"Bandwidth,omitzero"`
	// HealthCheck, GwPriority and Tap are as requested. They are set only on the endpoint's own node.
	HealthCheck Health `json:"HealthCheck,omitzero"`
	GwPriority  int    `json:"GwPriority,omitempty"`
	Tap         Tap    `json:"Tap,omitzero"`
	// Routing and DNSServers are set only on the endpoint's own node.
	Routing    Routing    `json:"Routing,omitzero"`
	DNSServers DNSServers `json:"DNSServers,omitzero"`
}

// Addresses returns the endpoint's addresses, IPv4 first.
func (e Endpoint) Addresses() (all []netip.Prefix) {
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			all = append(all, p)
		}
	}
	return all
}

// ContainerRef identifies a container of a container engine on the node.
type ContainerRef struct {
	Engine string `json:"engine,omitempty"` // the engine's socket
	ID     string `json:"id"`               // a request may use the name instead
}

// Description holds the names, labels and services of a workload that become known only after it is
// attached.
type Description struct {
	Name      string
	Container string                   // container ID; the workload that tracks it may share the name
	Endpoints map[EndpointID]Described // all of the workload's endpoints on the node
}

// Described is the part of a Description that applies to one endpoint.
type Described struct {
	Aliases []string
	Labels  map[string]string
	Service string
}

// Validate checks all names and labels.
func (d Description) Validate() error {
	if err := ValidateName("workload", d.Name); err != nil {
		return err
	}
	for _, e := range d.Endpoints {
		if err := e.validate(); err != nil {
			return err
		}
	}
	return nil
}

func (d Described) validate() error {
	for _, a := range d.Aliases {
		if err := validateWorkloadAlias(a); err != nil {
			return err
		}
	}
	if len(d.Aliases) > MaxAliases {
		return Errorf(Invalid, "too many aliases (%d); use at most %d", len(d.Aliases), MaxAliases)
	}

	if d.Service != "" {
		if err := ValidateName("service", d.Service); err != nil {
			return err
		}
	}
	return validateLabelsWithRoutes(d.Labels)
}

// MaxAliases is the maximum number of aliases of an endpoint.
const MaxAliases = 32

// EndpointState is the lifecycle state of an endpoint.
type EndpointState string

const (
	EndpointPending EndpointState = "pending" // the attach is in progress
	EndpointReady   EndpointState = "ready"   // programmed in the kernel and published
	// EndpointLost means that the namespace is gone. The addresses stay reserved for the name.
	EndpointLost   EndpointState = "lost"
	EndpointFailed EndpointState = "failed" // a kernel operation failed and is being retried
)

// AttachRequest attaches a workload to a network. Repeating a request for the same workload and
// network returns the existing endpoint if every field that is set, except Allow, Bandwidth and
// DNS, matches it. Otherwise the request fails. The first request after a reboot, unless it sets Connect,
// replaces all options except the addresses and the interface.
type AttachRequest struct {
	Name    string            `json:"name"`
	Network string            `json:"network"` // name, ID or ID prefix
	IP      netip.Addr        `json:"ip,omitzero"`
	IP6     netip.Addr        `json:"ip6,omitzero"`
	MAC     MAC               `json:"mac,omitzero"`
	Aliases []string          `json:"aliases,omitempty"`
	Service string            `json:"service,omitempty"`
	Labels  map[string]string `json:"labels,omitempty"`
	IfName  string            `json:"ifname,omitempty"` // default: first free of eth0, eth1, …
	// Tags are the identities by which a network policy selects the workload.
	Tags []string `json:"tags,omitempty"`
	// BesideEngine is set if a container engine assigns eth0, eth1, … in the namespace without
	// checking for conflicts. The default names are then heddle0, heddle1, …
	BesideEngine bool `json:"-"`
	// OwnName is set if Name is not the name of Container.
	OwnName bool `json:"-"`
	// ContainerHealth is the health of the container according to its engine, as in Endpoint.Health.
	ContainerHealth string `json:"-"`
	// Netns is the path of a network namespace. If the request has no target, the workload's
	// current namespace is used, or else /run/netns/NAME is created.
	Netns string `json:"netns,omitempty"`
	PID   int    `json:"pid,omitempty"` // use this process's network namespace
	// Session is the PID of a process whose exit detaches the workload, or 0 for none.
	Session int  `json:"session,omitempty"`
	Host    bool `json:"host,omitempty"` // attach the host itself
	// DNS makes heddle's names resolve on the host, through systemd-resolved. It requires Host. A
	// repeated request can add it.
	DNS bool `json:"dns,omitempty"`
	// Connect uses the workload's current namespace. The workload must already be attached.
	Connect bool `json:"connect,omitempty"`
	// Sandbox is the path of a namespace that does not exist yet. Its creator moves the interface
	// from the host into it.
	Sandbox string `json:"-"`

	// Container attaches a container. It is reattached with the same addresses each time it starts,
	// and detached when it is removed. Name defaults to the container's name.
	Container ContainerRef `json:"container,omitzero"`

	// Tap attaches a virtual machine. A VM of the same name on another node is migrated to this
	// one.
	Tap Tap `json:"tap,omitzero"`

	// Device attaches a laptop or phone, which connects to this node with WireGuard.
	Device DeviceRequest `json:"device,omitzero"`

	// GwPriority selects the network that provides the workload's default route. The highest
	// priority wins, and ties are broken by network name.
	GwPriority int `json:"gwPriority,omitempty"`
	// Routing and DNSServers carry the settings of a container runtime.
	Routing    Routing    `json:"routing,omitzero"`
	DNSServers DNSServers `json:"dnsServers,omitzero"`

	Publish []Publish `json:"publish,omitempty"` // host ports that forward to the workload
	// PortsReserved is set if the caller holds the published ports open to reserve them, as Podman
	// does. They are then not treated as conflicts.
	PortsReserved bool `json:"portsReserved,omitempty"`
	// Allow is a subset of the network's allowance. A repeated request replaces it.
	Allow Allowance `json:"allow,omitzero"`
	// Health is a health check for this endpoint only. A command runs as root on this node.
	Health Health `json:"health,omitzero"`
	// Bandwidth sets bandwidth limits. A repeated request changes them.
	Bandwidth BandwidthUpdate `json:"bandwidth,omitzero"`
}

// RouteRank orders the networks of a workload, both for its default routes and for resolving its
// DNS queries.
type RouteRank struct {
	Priority int
	Network  string // network name
	Endpoint EndpointID
}

// Compare returns a negative number if r ranks before o. Higher priorities come first, and ties are
// broken by network name.
func (r RouteRank) Compare(o RouteRank) int {
	return cmp.Or(cmp.Compare(o.Priority, r.Priority), cmp.Compare(r.Network, o.Network),
		cmp.Compare(r.Endpoint, o.Endpoint))
}

// MaxGrace is the longest grace period of a DetachRequest.
const MaxGrace = 10 * time.Minute

// DetachRequest detaches a workload from one network, or from all if Network is empty.
type DetachRequest struct {
	Name    string `json:"name"`
	Network string `json:"network,omitempty"` // name, ID or ID prefix

	// Grace is how long a backend's connections may drain after the other nodes have stopped
	// sending it new ones. An endpoint without connections is detached immediately. The default is
	// 10 s.
	Grace *time.Duration `json:"grace,omitempty"`
}

// Validate checks the grace period.
func (r DetachRequest) Validate() error {
	if r.Grace != nil && (*r.Grace < 0 || *r.Grace > MaxGrace) {
		return Errorf(Invalid, "invalid --grace %s: must be between 0 and %s", *r.Grace, MaxGrace)
	}
	return nil
}

// DetachReply is the response to a completed detach.
type DetachReply struct {
	// Silent lists the participants that did not acknowledge the detach in time.
	Silent []string `json:"silent,omitempty"`
	// Warnings is set if the detach applies, but could not be saved.
	Warnings []string `json:"warnings,omitempty"`
}

// AttachReply is the response to a completed attach. The interface is up and its addresses are
// usable.
type AttachReply struct {
	Endpoint Endpoint `json:"endpoint"`
	Silent   []string `json:"silent,omitempty"` // participants that did not acknowledge in time
	// Warnings lists problems on this host that affect the workload, and options of an earlier
	// attach that it has lost or kept without the request saying so. Each suggests a remedy.
	Warnings []string `json:"warnings,omitempty"`
	// Notes has advice that needs no action in most cases.
	Notes []string `json:"notes,omitempty"`
	// Restored lists the workload's other networks that were restored after a reboot, and that no
	// request has named since.
	Restored []string `json:"restored,omitempty"`
	// MovedFrom is the node that a virtual machine was migrated from.
	MovedFrom string   `json:"movedFrom,omitempty"`
	Settings  Settings `json:"settings,omitzero"`
	// UnknownService is set if the node knows no service with the requested name in the network.
	UnknownService bool `json:"unknownService,omitempty"`
	// Tunnel is set if the request added a device.
	Tunnel *DeviceTunnel `json:"tunnel,omitempty"`
}

// Settings is a workload's routing and DNS configuration in a network. It is meant for container
// runtimes, which report it and write resolv.conf themselves.
type Settings struct {
	Gateways     []netip.Addr `json:"gateways,omitempty"`     // at most one per address family
	DefaultRoute bool         `json:"defaultRoute,omitempty"` // the network provides a default route
	Nameservers  []netip.Addr `json:"nameservers,omitempty"`
	Search       []string     `json:"search,omitempty"`
}

// Gateway returns the gateway in the same address family as addr, or the zero Addr.
func (s Settings) Gateway(addr netip.Addr) netip.Addr {
	for _, g := range s.Gateways {
		if g.Is4() == addr.Is4() {
			return g
		}
	}
	return netip.Addr{}
}

// Validate runs the checks that do not depend on the network.
func (r AttachRequest) Validate() error {
	if r.Name != "" || r.Container.ID == "" {
		if err := ValidateName("workload", r.Name); err != nil {
			return err
		}
	}
	if r.Network == "" {
		return Errorf(Invalid, "no network specified for workload %q; add --network NETWORK",
			cmp.Or(r.Name, r.Container.ID))
	}

	described := Described{Aliases: r.Aliases, Labels: r.Labels, Service: r.Service}
	if err := described.validate(); err != nil {
		return err
	}
	return cmp.Or(
		r.validateTarget(),
		r.validateInterface(),
		r.validateHealth(),
		r.validateTap(),
		r.validateDevice(),
		r.validateRuntimeOptions(),
		r.Allow.Validate(),
		r.Bandwidth.Validate(),
		ValidateTags(r.Tags),
		ValidatePublish(r.Publish, ""),
	)
}

// hasNamespaceTarget reports whether the request names a network namespace: the host's, a path or a
// process's.
func (r AttachRequest) hasNamespaceTarget() bool { return r.Host || r.Netns != "" || r.PID != 0 }

// validateTarget checks the fields that select the workload's namespace.
func (r AttachRequest) validateTarget() error {
	containerWithoutEngine := r.Container.ID != "" && r.Container.Engine == ""
	switch {
	case r.Netns != "" && r.PID != 0:
		return Errorf(Invalid, "cannot use --netns and --pid together")
	case r.Host && (r.Netns != "" || r.PID != 0), r.Connect && r.hasNamespaceTarget():
		return Errorf(Invalid, "conflicting attach targets; use only one of --host, --netns and --pid")
	case containerWithoutEngine && (r.hasNamespaceTarget() || r.Session != 0 || r.Connect):
		return Errorf(Invalid, "cannot use --container with --host, --netns or --pid")
	case r.DNS && !r.Host:
		return Errorf(Invalid, "cannot use --dns without --host: it makes workloads' names resolve on the host")
	case r.PID < 0:
		return Errorf(Invalid, "invalid --pid %d: must be a process ID", r.PID)
	}
	return nil
}

// validateInterface checks the addresses and the name of the workload's interface.
func (r AttachRequest) validateInterface() error {
	switch {
	case r.IP.IsValid() && !r.IP.Is4():
		return Errorf(Invalid, "invalid --ip %s: not an IPv4 address; use --ip6", r.IP)
	case r.IP6.IsValid() && !r.IP6.Is6():
		return Errorf(Invalid, "invalid --ip6 %s: not an IPv6 address; use --ip", r.IP6)
	case !r.MAC.IsZero() && !r.MAC.IsUnicast():
		return Errorf(Invalid,
			"invalid --mac %s: it is a multicast address; clear the lowest bit of the first byte", r.MAC)
	case len(r.IfName) > maxLinkName || !validIfName(r.IfName):
		return Errorf(Invalid, "invalid --ifname %q: use at most 15 letters, digits, '_', '.' and '-'", r.IfName)
	}
	return nil
}

func (r AttachRequest) validateHealth() error {
	if r.Health.Kind == "" {
		return nil
	}
	if err := r.Health.ValidateHealth(); err != nil {
		return err
	}
	if r.Health.Kind != HealthCmd && r.Health.Port == 0 && r.Service == "" {
		return Errorf(Invalid, "no health check port for workload %s; add --health-port", r.Name)
	}
	return nil
}

// validIfName reports whether name is empty, or well formed and not reserved by Linux.
func validIfName(name string) bool {
	isReserved := name == "lo" || name == "all" || name == "default"
	return name == "" || (namePattern.MatchString(name) && !isReserved)
}
