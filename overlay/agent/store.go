package agent

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/records"
	"github.com/heddle-net/heddle/overlay/services/health"
)

// Store persists the local endpoints.
type Store interface {
	Load() (Saved, error)
	// Save writes a change to disk atomically. If the disk fails, it returns the error, but keeps the
	// change and writes it later, unless the change is Refusable.
	Save(Change) error
}

// Saved is the agent's state as it was last saved.
type Saved struct {
	Endpoints []Row
	Records   []records.Statement
	Counters  map[overlay.NetworkID]records.Counter
	// Networks are the networks in which this node has a lease.
	Networks []NetworkLeases
	Released map[overlay.NetworkID][]overlay.GrantedRange // released addresses, which must not be used
}

// Change is one atomic update of the store. If an endpoint's record or the counter is already
// stored with a higher version, the stored one is kept.
type Change struct {
	Network overlay.NetworkID
	Counter records.Counter
	Grant   *NetworkLeases // the network and its leases, if not yet saved
	Records []records.Statement
	Floor   overlay.Version // records up to this version are deleted
	Put     *Row
	Delete  []overlay.EndpointID
	// DeleteNetwork deletes the network's counter, rows and records.
	DeleteNetwork bool
	Released      *[]overlay.GrantedRange // if set, replaces the released addresses

	// Refusable marks a change that is worthless unless it is on disk, and that no existing workload needs.
	Refusable bool
}

// Row is the stored form of a local endpoint.
type Row struct {
	V         int                `json:"v"`
	ID        overlay.EndpointID `json:"id"`
	Network   overlay.NetworkID  `json:"network"`
	Workload  string             `json:"workload"`
	MAC       overlay.MAC        `json:"mac"`
	IPs       []netip.Addr       `json:"ips"`
	Namespace datapath.NS        `json:"namespace"`

	// ManagedNS is the name under /run/netns of a namespace that heddle creates and removes.
	ManagedNS string `json:"make,omitempty"`
	IfName    string `json:"ifname"`
	// Link is the host-side name of an interface that a network plugin created.
	Link string `json:"link,omitempty"`
	// HostIfName is the interface's name on the host until the runtime moves it into Namespace.
	HostIfName string `json:"handed,omitempty"`
	// AddressesNotKept is set if the container engine requests addresses again at each start, so
	// that none are kept for the workload's name.
	AddressesNotKept bool `json:"guest,omitempty"`

	Aliases   []string          `json:"aliases,omitempty"`
	Wildcards []string          `json:"wildcards,omitempty"` // apart, because an older build would publish them as invalid names
	Service   string            `json:"service,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	Tags      []string          `json:"tags,omitempty"`    // sorted
	Publish   []overlay.Publish `json:"publish,omitempty"` // with the allocated host ports
	Allow     overlay.Allowance `json:"allow,omitzero"`
	SharedIPs []overlay.Taken   `json:"taken,omitempty"`

	PID          int    `json:"pid,omitempty"` // the process whose exit detaches it
	PIDStartTime uint64 `json:"started,omitempty"`
	Host         bool   `json:"host,omitempty"`       // Namespace is the host's
	DNS          bool   `json:"dns,omitempty"`        // the host's resolver is to query this network
	Priority     int    `json:"gwPriority,omitempty"` // of the default route through this endpoint
	BootID       string `json:"boot,omitempty"`       // boot ID at the time of the latest attach
	// LostAt is when Namespace was found to be gone, in Unix seconds, or 0.
	LostAt int64 `json:"lost,omitempty"`

	Check       overlay.Health `json:"check,omitzero"`   // in addition to the checks of its services
	Health      string         `json:"health,omitempty"` // as last published
	HealthSince int64          `json:"since,omitempty"`  // when Health changed, in Unix seconds
	// Health combines CheckedHealth, the result of heddle's checks, with what the container's engine
	// has reported. Older builds stored only Health.
	CheckedHealth string           `json:"checked,omitempty"`
	Lifecycle     health.Lifecycle `json:"lifecycle,omitzero"`
	// DrainDeadline is the end of the grace period in Unix milliseconds, or 0 if it is not draining.
	DrainDeadline int64 `json:"leaving,omitempty"`

	Bandwidth overlay.Bandwidth `json:"bandwidth,omitzero"`

	Routing    overlay.Routing    `json:"routing,omitzero"`
	DNSServers overlay.DNSServers `json:"dnsServers,omitzero"`

	// RuntimeTags are the tags that a container runtime assigned, if an older version has changed Tags. It
	// may be empty without being nil. The daemon turns the difference into an override.
	RuntimeTags []string `json:"runtimeTags,omitzero"`

	// NamedAfterContainer is set if Workload follows the name of Container.
	NamedAfterContainer bool `json:"namedAfterContainer,omitempty"`

	// Given names the options that the request specified, as opposed to those that heddle chose or
	// learned from the container engine. Older builds did not store it.
	Given []string `json:"given,omitempty"`

	// Tap is the tap of a virtual machine, whose Namespace is a datapath.VM.
	Tap overlay.Tap `json:"tap,omitzero"`

	Device DeviceRow `json:"device,omitzero"`

	// Container is the container that the endpoint follows. While the container is stopped, the
	// endpoint is lost but does not expire.
	Container overlay.ContainerRef `json:"container,omitzero"`
}
