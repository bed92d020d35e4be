// Package event has what is said of things that happen in a cluster, as `heddle events` tells them.
package event

import "time"

// Kind is what an event is about.
type Kind string

const (
	Node     Kind = "node"
	Leader   Kind = "leader"
	Quorum   Kind = "quorum"
	Network  Kind = "network"
	Endpoint Kind = "endpoint"
	Service  Kind = "service"
	Backend  Kind = "backend" // of a service, in its rotation or out of it
	Address  Kind = "address" // a floating one
	Kernel   Kind = "kernel"  // what heddle has there
)

// Actions are what happens to what events are about.
var Actions = map[Kind][]string{
	Node:     {"joined", "updated", "left", "suspected", "dead", "returned", "refused"},
	Leader:   {"changed"},
	Quorum:   {"lost", "back"},
	Network:  {"created", "updated", "removed"},
	Endpoint: {"attached", "detached", "lost"},
	Service:  {"created", "updated", "removed"},
	Backend:  {"in", "out"},
	Address:  {"taken", "released"},
	Kernel:   {"repaired"},
}

// Event is one thing that has happened in a cluster.
type Event struct {
	Time   time.Time
	Node   string // name of the node that tells of it
	Kind   Kind
	Action string // one of Actions
	ID     string `json:",omitempty"` // of what it is about
	Name   string `json:",omitempty"`
	// what else is known, as "reason" and, by their names, "network" and "service"
	Attributes map[string]string `json:",omitempty"`
	// "cluster": what all managers see, each for itself; "node": what this node alone knows
	Scope string
}

// Request asks for events.
type Request struct {
	Since time.Time     // from then on; zero: from the oldest that is kept
	After string        // instead of Since: those that came after an answer, by its Next
	Wait  time.Duration // for the first one, where there is none yet; at most MaxWait
	Local bool          // of the node alone, without asking a manager
	// of those that are there already at most so many, the newest; 0: all
	Last int
}

// MaxWait is how long a request for events may wait for one.
const MaxWait = 3 * time.Second

// Page has some of the events that were asked for, the oldest first. There may be more after them.
type Page struct {
	Events []Event
	Next   string // for the next request's After
	Lost   uint64 `json:",omitempty"` // how many came before these and are not kept any more
	// since when who answers writes them down
	Began time.Time `json:",omitzero"`
	// nodes that do not answer; what they alone know of is missing
	Silent []string `json:",omitempty"`
	// these are of the node that was asked alone: why no manager could add the others'
	Alone string `json:",omitempty"`
}
