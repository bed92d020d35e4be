// Package event defines the cluster events that `heddle events` shows. Package changes detects them,
// and package journal keeps each node's recent ones.
package event

import "time"

// Kind is the type of object that an event is about.
type Kind string

const (
	Node     Kind = "node"
	Leader   Kind = "leader"
	Quorum   Kind = "quorum"
	Network  Kind = "network"
	Endpoint Kind = "endpoint"
	Service  Kind = "service"
	Backend  Kind = "backend" // a service's backend became active or inactive, or its connections were reset
	Address  Kind = "address" // a floating IP
	Kernel   Kind = "kernel"  // kernel objects that heddle manages
	Path     Kind = "path"    // the data path from the reporting node to another
	// Audit is a change to the cluster state, or to a workload's tags. Its attributes name the
	// "operation", and the "node" and "user" that requested it.
	Audit Kind = "audit"
)

// Actions lists the possible actions for each kind.
var Actions = map[Kind][]string{
	Node:     {"joined", "updated", "left", "suspected", "dead", "returned", "refused", "expiring", "kept", "expired"},
	Leader:   {"changed"},
	Quorum:   {"lost", "back"},
	Network:  {"created", "updated", "removed"},
	Endpoint: {"attached", "detached", "lost", "expired"},
	Service:  {"created", "updated", "removed"},
	Backend:  {"in", "out", "reset"},
	Address:  {"taken", "released"},
	Kernel:   {"repaired"},
	Path:     {"silent", "lossy", "working"},
	Audit:    {"committed"},
}

// Event is one change in a cluster.
type Event struct {
	Time   time.Time
	Node   string // name of the reporting node
	Kind   Kind
	Action string // one of Actions
	ID     string `json:",omitempty"` // ID and Name identify the object
	Name   string `json:",omitempty"`
	// Attributes holds details such as "reason", and the names of the "network" and "service".
	Attributes map[string]string `json:",omitempty"`
	// Scope is "cluster" for an event that every manager observes independently, and "node" for one
	// that only the reporting node knows.
	Scope string
}

// Request selects events.
type Request struct {
	Since time.Time     // earliest time; zero for the oldest retained event
	After string        // Next from the previous Page; overrides Since
	Wait  time.Duration // how long to wait if there are no events yet; at most MaxWait
	Local bool          // only this node's events, without contacting a manager
	// Last limits the existing events to the newest Last. 0 means no limit.
	Last int
}

// MaxWait is the longest time that a request may wait for an event.
const MaxWait = 3 * time.Second

// Page is one batch of the requested events, oldest first. More may follow.
type Page struct {
	Events []Event
	Next   string // cursor to pass as After in the next request
	Lost   uint64 `json:",omitempty"` // number of earlier events that are no longer retained
	// Began is when the responding node started recording events.
	Began time.Time `json:",omitzero"`
	// Silent lists unreachable nodes. Events that only they know are missing.
	Silent []string `json:",omitempty"`
	// Alone is set if the page has only the responding node's events. It explains why no manager
	// could add the others.
	Alone string `json:",omitempty"`
}
