package overlay

import (
	"net/netip"
	"time"
)

// HealthOutOfService is the Endpoint.Health of a drained workload.
const HealthOutOfService = "drained"

// WorkloadRef names a running workload on this node.
type WorkloadRef struct {
	// Name is the workload's name, the ID or address of one of its endpoints, or its container's ID.
	Name string `json:"name"`
	// Network selects one endpoint by its network's name, ID or ID prefix. The default is all.
	Network string `json:"network,omitempty"`
}

// Readiness says whether a workload can take over from its replicas. A drain does not affect it.
type Readiness string

const (
	ReadinessReady   Readiness = "ready"
	ReadinessWaiting Readiness = "waiting" // it may still be starting
	ReadinessFailed  Readiness = "failed"  // waiting is unlikely to help
)

// WorkloadProgress is the progress of a workload into or out of service. It is in service when it is
// ready, Applied and not Drained. It can be stopped when it is Drained and Settled, and has no connections.
type WorkloadProgress struct {
	Name    string `json:"name"`
	Drained bool   `json:"drained"` // in all selected networks

	Readiness Readiness `json:"readiness"`
	// Reason is what to wait for, such as "web to listen on port 80/tcp", or else the failure and its remedy.
	Reason string `json:"reason,omitempty"`
	// ReasonCode is CodeStopping or CodeNotListening if Reason says that, and otherwise empty.
	ReasonCode ErrorCode `json:"reasonCode,omitempty"`

	// Applied is set once every reachable node has confirmed that it uses the workload's current state.
	Applied bool     `json:"applied"`
	Silent  []string `json:"silent,omitempty"` // the nodes that have yet to confirm
	// Settled is set once the DNS answers and proxy routes from before Applied have expired.
	Settled bool `json:"settled"`

	// Open counts the TCP connections that the workload has accepted, and Busy those that are not idle.
	Open int `json:"open"`
	Busy int `json:"busy"`
	// Connections lists up to 100 of them, the busy ones first.
	Connections []InboundConnection `json:"connections,omitempty"`
	// Unobserved is set if the connections are not visible, as for a virtual machine.
	Unobserved bool `json:"unobserved,omitempty"`

	Warnings []string `json:"warnings,omitempty"` // what waiting does not resolve
}

// InboundConnection is an open TCP connection that a workload has accepted.
type InboundConnection struct {
	Client string         `json:"client"` // a workload's name, or else the address
	From   netip.AddrPort `json:"from"`
	Port   uint16         `json:"port"`
	Quiet  time.Duration  `json:"quiet"` // since it last carried data
	// Idle is set if it has been quiet for a second, and no request appears to await its response. A
	// response that pauses looks the same.
	Idle bool `json:"idle"`
}
