package tracing

import (
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/problem"
)

// NameQuery is a name that a workload in some networks has looked for.
type NameQuery struct {
	Name     string   `json:"name"`
	Networks []string `json:"networks"`
	Project  string   `json:"project,omitempty"` // the workload's Compose project

	// Client is the workload's name, if it is on this node. Its neighbors in the engine's own networks count too.
	Client string `json:"-"`
	// IsInsideOnly omits the containers that are in none of the networks.
	IsInsideOnly bool `json:"-"`
}

// HolderQuery asks a node why connections to one of its workloads, or through its egress IP, may fail.
// The node sends no packet to find out.
type HolderQuery struct {
	Network  overlay.NetworkID `json:"network"`
	Workload string            `json:"workload,omitempty"` // it may no longer be attached
	Client   netip.Addr        `json:"client,omitzero"`
	Port     uint16            `json:"port,omitempty"` // of TCP
	// IsSlow is set if the connections time out or stall. The node then watches the workload's limits.
	IsSlow bool `json:"isSlow,omitempty"`
	// Outside, if set, asks only whether the node, as an egress gateway, has a route to this address.
	Outside netip.Addr `json:"outside,omitzero"`
}

// HolderReport is the reply to a HolderQuery. It omits what the node has failed to read.
type HolderReport struct {
	IsAttached      bool     `json:"isAttached,omitempty"`
	Absence         *Absence `json:"absence,omitempty"` // why it is not attached, if the node still has it
	IsEngineStopped bool     `json:"isEngineStopped,omitempty"`

	Faults []Stage `json:"faults,omitempty"` // of its interface, and of its route to the client
	// Listener is set if nothing accepts connections on the port.
	Listener *ClosedPort `json:"listener,omitempty"`
	// Firewall is set if the workload's own firewall drops some packets.
	Firewall *Stage     `json:"firewall,omitempty"`
	Limit    *FullLimit `json:"limit,omitempty"`

	LacksRoute bool `json:"lacksRoute,omitempty"` // to HolderQuery.Outside

	// Silenced has the codes that the node does not report for the workload.
	Silenced []problem.Code `json:"silenced,omitempty"`
}

// ClosedPort describes a port on which a workload does not listen at its address in a network.
type ClosedPort struct {
	Elsewhere []netip.AddrPort `json:"elsewhere,omitempty"` // sockets on that port, at other addresses
	Open      []uint16         `json:"open,omitempty"`      // the ports that do accept connections
	// IsSingleStack is set if the workload has no address in the other IP version.
	IsSingleStack bool `json:"isSingleStack,omitempty"`
	// LeftBehind is set if containers have the port open in the workload's former namespace. Its reason names them.
	LeftBehind *Absence `json:"leftBehind,omitempty"`
}

// FullLimit is a bandwidth limit that was seen to drop packets, or to hold them for long.
type FullLimit struct {
	IsOut bool          `json:"isOut,omitempty"` // it limits what the workload sends
	Limit overlay.Limit `json:"limit"`
}
