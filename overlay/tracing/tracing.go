// Package tracing has what `heddle trace` asks and tells, and what nodes ask of each other for it.
package tracing

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
)

// Request asks for the way between two ends.
type Request struct {
	From    string            `json:"from"`              // a workload, or a client's address
	To      string            `json:"to"`                // a workload, service, node or any address
	Network string            `json:"network,omitempty"` // where From is in several
	Port    overlay.ProtoPort `json:"port,omitzero"`     // of To; zero: an echo request is sent
}

// Trace is what `heddle trace` shows: the way from one end to another, and the way back.
type Trace struct {
	From, To    End
	Network     string
	Port        overlay.ProtoPort `json:",omitzero"`
	There, Back Way
}

// End is where a way begins or ends.
type End struct {
	Name string     // a workload's, or what was asked for
	Node string     `json:",omitempty"` // its name; "" outside of the cluster
	Addr netip.Addr `json:",omitzero"`
}

// Way is one way, by the places that a packet passes.
type Way struct {
	Answer string // to its probe: "answered", "refused", or what is known where there was none
	Stages []Stage
	// Fault is the first place where it fails, or that is not as it should be; nil is none
	Fault *Stage `json:",omitempty"`
}

// Stage is one place on a way.
type Stage struct {
	Name    string
	Node    string
	Wanted  string          `json:",omitempty"`
	Found   string          // what is there
	Verdict overlay.Verdict // of what was found; "" where nobody could look
	Probe   Passage         `json:",omitempty"`
	Mend    string          `json:",omitempty"` // what to type, and where that is not Node
}

// Passage is what is known of a probe at a place; "" where nobody looked for it.
type Passage string

const (
	Arrived Passage = "arrived"
	Missed  Passage = "not seen"
)

// EndRequest asks a node for its end of a way, while probes are on it.
type EndRequest struct {
	Endpoint overlay.EndpointID `json:"endpoint,omitempty"` // that is on the node
	// the other end: an endpoint of the same network, or an address outside
	Other   overlay.EndpointID `json:"other,omitempty"`
	Outside netip.Addr         `json:"outside,omitzero"`
	Six     bool               `json:"six,omitempty"` // the way is by IPv6
	// Port is the one of the other end that the node's probe is for, Own the one of Endpoint that
	// the other's is for; zero is none: an echo request
	Port overlay.ProtoPort `json:"port,omitzero"`
	Own  overlay.ProtoPort `json:"own,omitzero"`
	// Mark and OtherMark tell the two probes from all else: the port that each is sent from, or the
	// identifier of an echo request
	Mark      uint16 `json:"mark,omitempty"`
	OtherMark uint16 `json:"otherMark,omitempty"`
	// Service is the address and port of a service by which Endpoint reaches the other, too
	Service netip.AddrPort `json:"service,omitzero"`
	// Published is an address of the node itself, where Own is published
	Published netip.Addr `json:"published,omitzero"`
	// Client is who calls that from outside. With an Endpoint, the node Caller has led it there
	Client netip.Addr     `json:"client,omitzero"`
	Caller overlay.NodeID `json:"caller,omitempty"`
}

// EndReply is a node's end of a way.
type EndReply struct {
	Out, In []Stage // in the order in which packets pass them
	Answer  string  // as in Way, to the probe that the node sent
	// Replied says that the other's probe was answered by the endpoint, or this node's from outside
	Replied bool
	Led     Led `json:",omitzero"`
}

// Led is how a node sends on what a client sends to a published port, for one of the backends.
type Led struct {
	Network  overlay.NetworkID
	From, To netip.Addr
}
