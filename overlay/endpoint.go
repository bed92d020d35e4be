package overlay

import (
	"cmp"
	"net/netip"
	"time"
)

// Endpoint is a row of `endpoint ls`: one workload's place in one network. Interface and
// Namespace are known on the endpoint's own node alone.
type Endpoint struct {
	ID          EndpointID        `json:"ID"`
	Name        string            `json:"Name"`
	Node        NodeID            `json:"NodeID"`
	NodeName    string            `json:"Node"`
	NetworkID   NetworkID         `json:"NetworkID"`
	NetworkName string            `json:"Network"`
	Driver      string            `json:"Driver,omitempty"` // the network's, and its scope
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
	Publish     []Publish         `json:"Publish,omitempty"` // on its own node alone
	Labels      map[string]string `json:"Labels,omitempty"`
	// beside its own addresses; on its own node alone
	Allow     Allowance    `json:"Allow,omitzero"`
	Container ContainerRef `json:"Container,omitzero"` // that it follows; on its own node alone
	// a virtual machine: Interface is its tap, and Namespace is "vm:NAME"; on its own node alone
	VM bool `json:"VM,omitempty"`
}

// Addresses are those that it has, IPv4 first.
func (e Endpoint) Addresses() (all []netip.Prefix) {
	for _, p := range []netip.Prefix{e.IPv4, e.IPv6} {
		if p.IsValid() {
			all = append(all, p)
		}
	}
	return all
}

// ContainerRef is a container of an engine on the node.
type ContainerRef struct {
	Engine string `json:"engine,omitempty"` // its socket
	ID     string `json:"id"`               // or name, where it is asked for
}

// Description is what a workload is called and behind, once that is known of one that stands.
type Description struct {
	Name      string
	Container string                   // its ID: what follows it may have the name, too
	Endpoints map[EndpointID]Described // all that the workload has on the node
}

// Described is what is said of one endpoint of a workload.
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
		if err := ValidateAlias(a); err != nil {
			return err
		}
	}
	if len(d.Aliases) > MaxAliases {
		return Errorf(Invalid, "%d aliases are too many; use at most %d", len(d.Aliases),
			MaxAliases)
	}
	if d.Service != "" {
		if err := ValidateName("service", d.Service); err != nil {
			return err
		}
	}
	return validateLabels(d.Labels)
}

// MaxAliases bounds the further names of an endpoint.
const MaxAliases = 32

// EndpointState is where an endpoint is in its life.
type EndpointState string

const (
	EndpointPending EndpointState = "pending" // asked for, not yet answered
	EndpointReady   EndpointState = "ready"   // in the kernel, and told to the participants
	// its namespace is gone; the address is kept for the name
	EndpointLost   EndpointState = "lost"
	EndpointFailed EndpointState = "failed" // the kernel refuses something it needs; retried
)

// AttachRequest asks for an endpoint. A repeated request for the same workload and network returns
// the endpoint there is, if all that it names but Allow is as that has it, and is refused else.
type AttachRequest struct {
	Name    string            `json:"name"`
	Network string            `json:"network"` // name, ID or prefix
	IP      netip.Addr        `json:"ip,omitzero"`
	IP6     netip.Addr        `json:"ip6,omitzero"`
	MAC     MAC               `json:"mac,omitzero"`
	Aliases []string          `json:"aliases,omitempty"`
	Service string            `json:"service,omitempty"`
	Labels  map[string]string `json:"labels,omitempty"`
	IfName  string            `json:"ifname,omitempty"` // "" is the first free eth0, eth1, …
	// an engine counts eth0, eth1, … there without looking: the default is heddle0, heddle1, …
	BesideEngine bool `json:"-"`
	// path of a namespace; without any target, where the workload is already, else
	// /run/netns/NAME is made
	Netns string `json:"netns,omitempty"`
	PID   int    `json:"pid,omitempty"` // the namespace of a process
	// a process whose end detaches the workload; 0 is none
	Session int  `json:"session,omitempty"`
	Host    bool `json:"host,omitempty"` // the host itself is the workload
	// where the workload is already, which must be somewhere
	Connect bool `json:"connect,omitempty"`
	// path of a namespace that is made later: whoever makes it takes the interface from
	// the host into it
	Sandbox string `json:"-"`

	// Container is the workload: it is attached again, with the same addresses, each time it
	// starts, and detached when it is removed. Without a name the workload has the container's.
	Container ContainerRef `json:"container,omitzero"`

	// Tap makes the workload a virtual machine. One of its name on another node is taken over.
	Tap Tap `json:"tap,omitzero"`

	// GwPriority chooses among the networks of a workload: the default route goes through the one
	// with the highest, of several with the same through the one whose name is first.
	GwPriority int `json:"gwPriority,omitempty"`

	Publish []Publish `json:"publish,omitempty"` // ports of this host that lead to the workload
	// the caller listens at those ports to keep them free, as Podman does: that is no conflict
	PortsReserved bool `json:"portsReserved,omitempty"`
	// of what its network allows; a repeated request replaces what was allowed before
	Allow Allowance `json:"allow,omitzero"`
	// of this endpoint alone; a command runs as this node's root
	Health Health `json:"health,omitzero"`
}

// RouteRank orders the default routes of a workload that is in several networks, and the networks
// in which its questions for names are answered.
type RouteRank struct {
	Priority int
	Network  string // its name
	Endpoint EndpointID
}

// Compare is negative where r comes first: the highest priority does, then the first
// network by name.
func (r RouteRank) Compare(o RouteRank) int {
	return cmp.Or(cmp.Compare(o.Priority, r.Priority), cmp.Compare(r.Network, o.Network),
		cmp.Compare(r.Endpoint, o.Endpoint))
}

// MaxGrace bounds the grace of a DetachRequest.
const MaxGrace = 10 * time.Minute

// DetachRequest takes a workload off one network, or off all with Network "".
type DetachRequest struct {
	Name    string `json:"name"`
	Network string `json:"network,omitempty"` // name, ID or the beginning of an ID

	// Grace is how long connections may last, once all others send a service's endpoint nothing
	// new; without connections it goes at once. Nil is 10 s.
	Grace *time.Duration `json:"grace,omitempty"`
}

// Validate checks the grace.
func (r DetachRequest) Validate() error {
	if r.Grace != nil && (*r.Grace < 0 || *r.Grace > MaxGrace) {
		return Errorf(Invalid, "--grace %s is out of range; use 0 to %s", *r.Grace, MaxGrace)
	}
	return nil
}

// DetachReply answers a detach that is done.
type DetachReply struct {
	// participants that have not acknowledged in time that it leaves
	Silent []string `json:"silent,omitempty"`
}

// AttachReply answers an attach that stands: the interface is up and its addresses usable.
type AttachReply struct {
	Endpoint Endpoint `json:"endpoint"`
	Silent   []string `json:"silent,omitempty"` // participants that have not acknowledged in time
	// what stands in the workload's way on this host, each with what to type
	Warnings []string `json:"warnings,omitempty"`
	// the node from which a virtual machine was taken over
	MovedFrom string   `json:"movedFrom,omitempty"`
	Settings  Settings `json:"settings,omitzero"`
	// the node knows no service of the requested name in the network
	UnknownService bool `json:"unknownService,omitempty"`
}

// Settings are what a workload has in a network beside its addresses, for container runtimes,
// which report them and write the resolv.conf themselves.
type Settings struct {
	Gateways     []netip.Addr `json:"gateways,omitempty"`     // at most one of each family
	DefaultRoute bool         `json:"defaultRoute,omitempty"` // one leads through the network
	Nameservers  []netip.Addr `json:"nameservers,omitempty"`
	Search       []string     `json:"search,omitempty"`
}

// Gateway is the one for an address of the workload, or the zero Addr.
func (s Settings) Gateway(of netip.Addr) netip.Addr {
	for _, g := range s.Gateways {
		if g.Is4() == of.Is4() {
			return g
		}
	}
	return netip.Addr{}
}

// Validate checks what can be checked without the network.
func (r AttachRequest) Validate() error {
	if r.Name != "" || r.Container.ID == "" {
		if err := ValidateName("workload", r.Name); err != nil {
			return err
		}
	}
	if r.Network == "" {
		return Errorf(Invalid, "attach %q to which network? add --network N",
			cmp.Or(r.Name, r.Container.ID))
	}
	if err := (Described{r.Aliases, r.Labels, r.Service}).validate(); err != nil {
		return err
	}
	switch {
	case r.Netns != "" && r.PID != 0:
		return Errorf(Invalid, "--netns and --pid both name a namespace; use one of them")
	case r.Host && (r.Netns != "" || r.PID != 0),
		r.Connect && (r.Host || r.Netns != "" || r.PID != 0):
		return Errorf(Invalid,
			"--host, --netns and --pid each say where the workload is; use one of them")
	case r.Container.Engine == "" && r.Container.ID != "" &&
		(r.Host || r.Netns != "" || r.PID != 0 || r.Session != 0 || r.Connect):
		return Errorf(Invalid,
			"--container says where the workload is; leave out --host, --netns and --pid")
	case r.PID < 0:
		return Errorf(Invalid, "--pid %d is no process", r.PID)
	case r.IP.IsValid() && !r.IP.Is4():
		return Errorf(Invalid, "--ip %s is not IPv4; use --ip6 for it", r.IP)
	case r.IP6.IsValid() && !r.IP6.Is6():
		return Errorf(Invalid, "--ip6 %s is not IPv6; use --ip for it", r.IP6)
	case !r.MAC.IsZero() && !r.MAC.IsUnicast():
		return Errorf(Invalid,
			"--mac %s is a group address; clear the lowest bit of its first byte", r.MAC)
	case len(r.IfName) > 15 || !ifNameOK(r.IfName):
		return Errorf(Invalid, "--ifname %q is no interface name; use at most 15 letters, digits, '_', '.' and '-'", r.IfName)
	}
	if r.Health.Kind != "" {
		if err := r.Health.ValidateHealth(); err != nil {
			return err
		}
		if r.Health.Kind != HealthCmd && r.Health.Port == 0 && r.Service == "" {
			return Errorf(Invalid, "%s is to be probed at which port? add --health-port", r.Name)
		}
	}
	if err := cmp.Or(r.validateTap(), r.Allow.Validate()); err != nil {
		return err
	}
	return ValidatePublish(r.Publish, "")
}

func ifNameOK(s string) bool {
	return s == "" || (nameForm.MatchString(s) && s != "lo" && s != "all" && s != "default")
}
