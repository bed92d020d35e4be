package rpc

import (
	"context"
	"encoding/binary"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// ProbeMagic starts each datagram of ProbePorts. Gossip, VXLAN and WireGuard all discard such packets.
const ProbeMagic = 'h'<<24 | 'd'<<16 | 'r'<<8 | 1

// PortsRequest asks a manager whether it can reach a NATed node at the node's own addresses.
type PortsRequest struct {
	Advertise netip.Addr `json:"advertise"`
	DataPath  netip.Addr `json:"dataPath"`
	WireGuard bool       `json:"wireGuard"` // also probe the WireGuard ports
	Nonce     [8]byte    `json:"nonce"`     // see Probe
}

// Probe returns the datagram that the node echoes. Read as VXLAN, it has the VNI 0, because the node's
// allowlist drops packets with one of heddle's.
func (r PortsRequest) Probe() []byte {
	return append(binary.BigEndian.AppendUint64(nil, ProbeMagic<<32), r.Nonce[:]...)
}

// PortsReply is empty if the manager has reached all ports.
type PortsReply struct {
	BehindNAT bool      `json:"behindNAT,omitempty"` // nothing was probed
	Blocked   []Blocked `json:"blocked,omitempty"`
}

var probePorts = calls.On(calls.Member, calls.Here, "POST /v1/self/probe", // level 12
	"Checks whether the ports of a NATed node are reachable.", calls.With(Backend.ProbePorts))

// ProbePorts has one manager probe this node's ports.
func (c *NodeClient) ProbePorts(ctx context.Context, manager overlay.NodeID, r PortsRequest) (PortsReply, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Latency.Extend(2*ReadTimeout, 2*ReadTrips))
	defer cancel()
	return probePorts.Ask(ctx, calls.Client{Send: c.sender(manager)}, calls.To{}, r)
}
