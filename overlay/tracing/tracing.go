// Package tracing defines the request and result of `heddle trace`, and the messages that nodes
// exchange to run it.
package tracing

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Request selects the path to trace.
type Request struct {
	From    string            `json:"from"`              // a workload, or a client's IP address
	To      string            `json:"to"`                // a workload, service, node or IP address
	Network string            `json:"network,omitempty"` // needed if From is in several networks
	Port    overlay.ProtoPort `json:"port,omitzero"`     // destination port; zero sends an ICMP echo
}

// Trace is the result of `heddle trace`.
type Trace struct {
	From, To End
	Network  string
	Port     overlay.ProtoPort `json:",omitzero"`
	There    Way               // the forward path
	Back     Way               // the return path
	// Policy names the rule that decides the forward path, if the network has a policy.
	Policy string `json:",omitempty"`
	// Path is the path from the source's node to the destination's, unless they reach each other at
	// their advertise addresses.
	Path overlay.PeerPath `json:",omitzero"`
}

// End is the source or destination of a trace.
type End struct {
	Name string     // the workload's name, or the name as requested
	Node string     `json:",omitempty"` // node name; empty outside the cluster
	Addr netip.Addr `json:",omitzero"`
}

// Way is the path in one direction, as the sequence of stages that a packet passes.
type Way struct {
	Answer string // result of the test packet: "answered", "refused", or why there was no reply
	Stages []Stage
	// Fault is the first stage that fails or is misconfigured, or nil if there is none.
	Fault *Stage `json:",omitempty"`
}

// Stage is one step of a path.
type Stage struct {
	Name    string
	Node    string
	Wanted  string          `json:",omitempty"` // the desired state
	Found   string          // the observed state
	Verdict overlay.Verdict // empty if the stage could not be inspected
	Probe   Passage         `json:",omitempty"` // whether the test packet was seen here
	Mend    string          `json:",omitempty"` // suggested command, and where to run it if not on Node

	// IsUnexplained is set if the probe is lost on Node after this stage, for no known reason. Only the
	// node that runs the trace knows it.
	IsUnexplained bool `json:"-"`
}

// Passage reports whether the test packet was seen at a stage. It is empty if the stage was not
// monitored.
type Passage string

const (
	Arrived Passage = "arrived"
	Missed  Passage = "not seen"
)

// EndRequest asks a node to inspect its end of a path while test packets are being sent.
type EndRequest struct {
	Endpoint overlay.EndpointID `json:"endpoint,omitempty"` // the endpoint on this node
	// The remote end is either Other, an endpoint in the same network, or the external address
	// Outside.
	Other   overlay.EndpointID `json:"other,omitempty"`
	Outside netip.Addr         `json:"outside,omitzero"`
	Six     bool               `json:"six,omitempty"` // trace over IPv6
	// Port is the remote port to which this node sends its test packet. Own is the port of Endpoint
	// to which the remote end sends its own. Zero means an ICMP echo request.
	Port overlay.ProtoPort `json:"port,omitzero"`
	Own  overlay.ProtoPort `json:"own,omitzero"`
	// Mark and OtherMark identify the two test packets, by source port or by ICMP echo identifier.
	Mark      uint16 `json:"mark,omitempty"`
	OtherMark uint16 `json:"otherMark,omitempty"`
	// Service is the virtual IP and port through which Endpoint also reaches the remote end.
	Service netip.AddrPort `json:"service,omitzero"`
	// ServiceMark is the source port of the connection to Service, or zero for any.
	ServiceMark uint16 `json:"serviceMark,omitempty"`
	// Published is the node's own address on which Own is published.
	Published netip.Addr `json:"published,omitzero"`
	// Client is the external client of the published port. If Endpoint is set, Caller is the
	// ingress node that forwarded the connection to it.
	Client netip.Addr     `json:"client,omitzero"`
	Caller overlay.NodeID `json:"caller,omitempty"`
	// Unreachable is set if Caller failed to connect to Endpoint.
	Unreachable bool `json:"unreachable,omitempty"`
	// Floating, if set, asks only for the node's role for this floating IP.
	Floating netip.Addr `json:"floating,omitzero"`
	// Backend, if set, asks only whether this endpoint accepts a connection to Own from its gateway.
	// Endpoint is then empty, so that a node that does not know this field sends nothing.
	Backend overlay.EndpointID `json:"backend,omitempty"`
	// Expect, if set, only announces test packets. Endpoint is empty, as with Backend.
	Expect []TestPacket `json:"expect,omitempty"`
}

// TestPacket describes a test packet that is about to be sent, so that a node keeps it and its
// replies out of the flow log.
type TestPacket struct {
	// Network is empty if To and Port are a published port. The node then expects the packet at the
	// port's backends.
	Network overlay.NetworkID `json:"network,omitempty"`
	To      netip.Addr        `json:"to"`
	Port    overlay.ProtoPort `json:"port,omitzero"` // zero for an ICMP echo request
	Mark    uint16            `json:"mark"`          // as in EndRequest
}

// Answered is the result of a test packet that got a reply other than a refusal.
const Answered = "answered"

// EndReply describes one node's end of a path.
type EndReply struct {
	Out, In []Stage // in the order that packets pass them
	Answer  string  // result of this node's test packet, as in Way
	// Replied is set if the endpoint replied to the remote end's test packet, or an external host
	// replied to this node's.
	Replied bool
	Led     Led `json:",omitzero"`
	// Source is the workload's source address, if it reaches an external address through another
	// interface than the endpoint's.
	Source netip.Addr `json:",omitzero"`
	// Exit is the workload's endpoint that has the address Source, if there is one.
	Exit *overlay.Endpoint `json:",omitempty"`
	// Floating is the response to EndRequest.Floating.
	Floating FloatingRole `json:",omitempty"`
	// Policy is the verdict of the network's policy on this node's test packet or external client.
	Policy *Stage `json:",omitempty"`
	// ReplyOut and ReplyIn are like Out and In, but follow the replies to the test packets.
	ReplyOut, ReplyIn []Stage `json:",omitempty"`
	// Tunnel is the result of an echo request from this node's gateway to that of the other node. It
	// is sent only if the policy denies this node's test packet.
	Tunnel string `json:",omitempty"`
	// Path is this node's path to the other end's node, as in Trace.
	Path overlay.PeerPath `json:",omitzero"`
}

// Led describes how an ingress node forwards a client's packets from a published port to one
// backend.
type Led struct {
	Network  overlay.NetworkID
	From, To netip.Addr
}

// Absence is a container that has the name of a trace's destination, but cannot be reached by it.
type Absence struct {
	Container string `json:"container"`
	Node      string `json:"node"`
	Reason    string `json:"reason"`  // such as "is stopped"
	Command   string `json:"command"` // to run on Node
	// Code is that of the problem which its node may list for the same reason.
	Code problem.Code `json:"code,omitempty"`
	// IsOwn is set if the container is known not to be another project's.
	IsOwn bool `json:"isOwn,omitempty"`
}
