package agent

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/records"
)

// Store keeps the node's own endpoints on its disk.
type Store interface {
	Load() (Saved, error)
	// Save makes a change durable, all of it or nothing.
	Save(Change) error
}

// Saved is what a node knew of its own endpoints when it last ran.
type Saved struct {
	Endpoints []Row
	Records   []records.Statement
	Counters  map[overlay.NetworkID]records.Counter
	// in which this node has a lease, as it knew them last
	Networks []NetworkLeases
	Released map[overlay.NetworkID][]overlay.GrantedRange // of the leases, and not to be used
}

// Change is one durable step: rows to keep or drop, and the records that state it. Of two records
// of one endpoint the higher version stays, and so does the higher counter.
type Change struct {
	Network overlay.NetworkID
	Counter records.Counter
	Grant   *NetworkLeases // what is known of the network, if the disk does not have it yet
	Records []records.Statement
	Floor   overlay.Version // records up to that count no more, and go
	Put     *Row
	Delete  []overlay.EndpointID
	// the network is gone: drop its counter and all its rows and records
	Forget   bool
	Released *[]overlay.GrantedRange // replaces what was given back of the lease, if set
}

// Row is one of the node's own endpoints as its disk keeps it.
type Row struct {
	V         int                `json:"v"`
	ID        overlay.EndpointID `json:"id"`
	Network   overlay.NetworkID  `json:"network"`
	Workload  string             `json:"workload"`
	MAC       overlay.MAC        `json:"mac"`
	IPs       []netip.Addr       `json:"ips"`
	Namespace datapath.NS        `json:"namespace"`
	// name under /run/netns that heddle makes and removes
	Make   string `json:"make,omitempty"`
	IfName string `json:"ifname"`
	// the interface's name on the host, where another's driver has made it
	Link string `json:"link,omitempty"`
	// the interface's name on the host, until it was taken into Namespace
	HostIfName string `json:"handed,omitempty"`
	// of an engine that asks for addresses anew when the workload is started again: none are
	// kept for its name
	AddressesNotKept bool              `json:"guest,omitempty"`
	Aliases          []string          `json:"aliases,omitempty"`
	Service          string            `json:"service,omitempty"`
	Labels           map[string]string `json:"labels,omitempty"`
	Publish          []overlay.Publish `json:"publish,omitempty"` // with the ports that were chosen
	Allow            overlay.Allowance `json:"allow,omitzero"`
	Taken            []overlay.Taken   `json:"taken,omitempty"`
	PID              int               `json:"pid,omitempty"` // the process whose end detaches it
	Started          uint64            `json:"started,omitempty"`
	Host             bool              `json:"host,omitempty"` // Namespace is the host's own
	// of the default route through it
	Priority int    `json:"gwPriority,omitempty"`
	Boot     string `json:"boot,omitempty"` // in which Namespace was given
	// when Namespace was missed, in Unix seconds; 0: it is there
	Lost   int64          `json:"lost,omitempty"`
	Check  overlay.Health `json:"check,omitzero"`   // of its own, besides those of its services
	Health string         `json:"health,omitempty"` // as it was stated last
	Since  int64          `json:"since,omitempty"`  // of Health, in Unix seconds
	// when its grace ends, in Unix milliseconds; 0: it does not leave
	Leaving int64 `json:"leaving,omitempty"`

	// Tap is that of a virtual machine, whose Namespace is a datapath.VM.
	Tap overlay.Tap `json:"tap,omitzero"`

	// Container is what the endpoint follows: while that does not run, the endpoint is lost, and
	// stays so.
	Container overlay.ContainerRef `json:"container,omitzero"`
}
