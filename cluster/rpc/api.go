// Package rpc implements the protocol between nodes and managers: HTTP/1.1 with JSON on the control
// port. Members use the ALPN protocol heddle-api/1, and joining nodes use heddle-join/1.
//
// Any manager accepts requests. Writes and consistent reads are forwarded to the leader, at most
// once. Errors are encoded as overlay.Error.
package rpc

import (
	"context"
	"crypto/ed25519"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

// Caller identifies the sender of a request, based on its client certificate.
type Caller struct {
	Node overlay.NodeID
	Role overlay.Role
	From netip.Addr // the connection's remote address, possibly a forwarding manager
}

// Backend is the manager behind a Handler. Its methods get the caller from CallerOf. Writes, and
// reads that follow Verify, run on the leader. They return an Unavailable error if another manager
// or a retry may succeed.
type Backend interface {
	// Leader returns the current leader, or "" if it is unknown. self reports whether this manager
	// is the leader and ready to serve.
	Leader() (id overlay.NodeID, self bool)
	// LeaderChanged returns a channel that is closed when the result of Leader may have changed.
	LeaderChanged() <-chan struct{}
	// Verify confirms that this manager is the leader and its state is current.
	Verify(context.Context) error
	// Revision returns the revision of this manager's state.
	Revision() uint64

	calls.Cluster

	Join(context.Context, JoinRequest) (JoinReply, error)
	// Terms and DialBack run on the manager that a joining node contacts, and require a valid
	// token. If no port is blocked, the request proceeds to Join.
	Terms(ctx context.Context, r TermsRequest, source netip.Addr) (Terms, error)
	DialBack(ctx context.Context, r JoinRequest, source netip.Addr) (JoinReply, error)
	// ClaimSubnet claims a subnet for a new network, or returns subnets to avoid.
	ClaimSubnet(context.Context, SubnetClaim) (taken []netip.Prefix, _ error)
	// TokenRole returns the role of the join token with the given hash, in hex, even if the token is
	// no longer valid.
	TokenRole(ctx context.Context, hash string) (overlay.Role, error)
	// The following methods act on the calling node.

	Grant(context.Context, GrantRequest) (GrantReply, error)
	Renew(context.Context) (Certificate, error)
	Leave(context.Context) error
	UpdateSelf(context.Context, Addresses) (overlay.Node, error)
	ProbePorts(context.Context, PortsRequest) (PortsReply, error)
	// DrainIfRedundant drains the request's node unless a service or the quorum depends on it.
	DrainIfRedundant(context.Context, overlay.AvailabilityRequest) (overlay.Node, error)
	// SetOwnAvailability drains or activates the caller. It ignores the request's node.
	SetOwnAvailability(context.Context, overlay.AvailabilityRequest) (overlay.Node, error)
	// Release takes back the addresses listed in a signed release.
	Release(context.Context, overlay.Signed) (GrantReply, error)
	ManagerReady(context.Context, Ready) error
	ManagerLostLog(context.Context) (Learner, error)
	// Learn merges a node's state from an earlier epoch and returns the resulting revision.
	Learn(context.Context, LateState) (revision uint64, err error)

	Source // feeds watch streams
}

// NodeBackend serves the requests that managers send to any node about its leases, keys and ports.
type NodeBackend interface {
	// Release gives up idle addresses.
	Release(context.Context, overlay.ReleaseRequest) (overlay.ReleaseReply, error)
	// AwaitRemoval returns nil once this node's kernel has no entries that point to a removed node.
	AwaitRemoval(context.Context, overlay.NodeID) error
	// ConfirmKeys returns nil once this node uses the keys of the given revision or a later one:
	// the gossip key and, from feature level 7, a certificate from the current CA.
	ConfirmKeys(ctx context.Context, revision uint64) error
	// ConfirmUnlockKey returns nil once this manager's disk follows the autolock setting of the given
	// revision or a later one.
	ConfirmUnlockKey(ctx context.Context, revision uint64) error
	// PortsInUse returns those of the given ports on which local processes are listening.
	PortsInUse(context.Context, []overlay.Publish) ([]overlay.KeptPort, error)
	// Survey returns what this node observes of the backends of some services.
	Survey(context.Context, maintenance.SurveyRequest) (maintenance.Survey, error)
	// Bypassing returns the local workloads that an egress IP selects, but that route around it.
	Bypassing(context.Context, overlay.EgressIP) ([]string, error)
}

// Source is a cluster state that can be watched.
type Source interface {
	// StateFor returns the cluster state that a node may see.
	StateFor(overlay.NodeID) *overlay.ClusterState
	// Since returns the changes visible to a node after a revision. It reports false if the node
	// needs the full state.
	Since(revision uint64, node overlay.NodeID) (overlay.Delta, bool)
	// Changed returns a channel that is closed when the state is newer than the revision.
	Changed(revision uint64) <-chan struct{}
	// Heartbeat reports how fresh the state is.
	Heartbeat() Heartbeat
	// History returns the digest at a log index, or at the last applied index if that is lower.
	History(entry uint64) History
	// CheckHistory checks the history of a node that starts watching. If it returns an error, the
	// node is sent nothing.
	CheckHistory(context.Context, overlay.NodeID, History) error
}

// Heartbeat reports how fresh a manager's state is.
type Heartbeat struct {
	Leader overlay.NodeID `json:"leader,omitempty"` // "" if unknown
	Commit uint64         `json:"commit"`           // its Raft commit index
	Age    int64          `json:"age"`              // ms since leader contact; 0 on the leader, -1 if never
}

// JoinRequest is a node's request to join, in the "join" format.
type JoinRequest struct {
	V       int               `json:"v"`
	Node    overlay.NodeID    `json:"node"`
	Key     ed25519.PublicKey `json:"key"`
	Name    string            `json:"name"`
	Control netip.AddrPort    `json:"control"`
	Gossip  netip.AddrPort    `json:"gossip"`
	Secret  []byte            `json:"secret"` // from the join token
	Hello   overlay.Hello     `json:"hello"`

	// Availability is the node's initial availability, or empty for active.
	Availability overlay.Availability `json:"availability,omitempty"`

	// Probe and DataPath are for the manager's dial-back check; see package cluster. An empty Probe
	// skips the check.
	Probe    []byte         `json:"probe,omitempty"` // random, generated by the node
	DataPath netip.AddrPort `json:"dataPath,omitzero"`
}

// TermsRequest is a request for the cluster's Terms.
type TermsRequest struct {
	Secret []byte `json:"secret"` // from the join token
}

// Terms holds the cluster settings that a node needs before it can join, in the "join" format.
type Terms struct {
	V            int    `json:"v"`
	DataPathPort uint16 `json:"dataPathPort"`
	DataPath6    bool   `json:"dataPath6,omitempty"` // VXLAN runs over IPv6
	// Source is the request's source address as the manager saw it.
	Source netip.Addr `json:"source,omitzero"`
	// Relays and AnyFamily are always set. Without them, a joining node takes the manager for an older one.
	Relays    bool `json:"relays,omitempty"`
	AnyFamily bool `json:"anyFamily,omitempty"`
}

// Blocked is a port of a joining node that the manager could not reach.
type Blocked struct {
	Proto string         `json:"proto"` // "tcp" or "udp"
	Addr  netip.AddrPort `json:"addr"`
	Err   string         `json:"err"`
}

// Certificate is a node certificate with its cluster and CA.
type Certificate struct {
	overlay.Place
	Cert []byte `json:"cert"` // DER
	CA   []byte `json:"ca"`   // DER
	// Former links previous CAs to this one; see package pki.
	Former [][]byte `json:"former,omitempty"`
}

// JoinReply is the response to a JoinRequest.
type JoinReply struct {
	V            int                  `json:"v"`
	Node         overlay.Node         `json:"node"`
	ClusterState overlay.ClusterState `json:"facts"`
	Hello        overlay.Hello        `json:"hello"`
	Certificate

	// If the dial-back fails, the node is not admitted and only these fields are set.
	Blocked []Blocked  `json:"blocked,omitempty"`
	Manager string     `json:"manager,omitempty"` // name of the manager that dialed
	Source  netip.Addr `json:"source,omitzero"`   // the request's source address as that manager saw it
}

// GrantRequest requests addresses in a network: Want more per family, plus Addrs.
type GrantRequest struct {
	Network string       `json:"network"` // name, ID or prefix
	Want    int          `json:"want,omitempty"`
	Addrs   []netip.Addr `json:"addrs,omitempty"`
	Spare   bool         `json:"spare,omitempty"` // a prefetch; nothing is reclaimed for it
	Bare    bool         `json:"bare,omitempty"`  // participate without addresses
	Move    string       `json:"move,omitempty"`  // the migrating VM that owns Addrs
}

// GrantReply is a network with all its leases at a revision.
type GrantReply struct {
	Network  overlay.Network                   `json:"network"`
	Leases   map[overlay.NodeID]overlay.Signed `json:"leases"`
	Revision uint64                            `json:"revision"`
	Digest   string                            `json:"digest,omitempty"` // of the history up to Revision, if known
}

// Addresses holds a node's listen addresses. Unset fields are left unchanged.
type Addresses struct {
	Control netip.AddrPort `json:"control,omitzero"`
	Gossip  netip.AddrPort `json:"gossip,omitzero"`
	// Probed is set by a NATed node that the managers have just reached at these addresses.
	Probed bool `json:"probed,omitempty"`
}

// Ready announces that a manager is running Raft, with its last log index.
type Ready struct {
	Last uint64 `json:"last"`
}

// Learner holds the log index after which a manager that lost its log may become a voter again.
type Learner struct {
	After uint64 `json:"after"`
}

// joinerID stands in for a joining node in headerFor.
const joinerID overlay.NodeID = "joiner"

// headerFor is set on forwarded requests and accepted only from managers. headerRequest carries the
// ID by which retries are recognized.
const (
	headerFor     = "X-Heddle-For"     // NODE ROLE of the original caller
	headerRequest = "X-Heddle-Request" // at most maxRequestID bytes
)

const maxRequestID = 40

type requestKey struct{}

type callerKey struct{}

// WithCaller returns a context that carries the caller.
func WithCaller(ctx context.Context, caller Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

// CallerOf returns the caller in ctx, or the zero Caller.
func CallerOf(ctx context.Context) Caller {
	caller, _ := ctx.Value(callerKey{}).(Caller)
	return caller
}

// WithRequest returns a context that carries the request ID.
func WithRequest(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, requestKey{}, id)
}

// RequestOf returns the request ID in ctx, or "".
func RequestOf(ctx context.Context) string {
	id, _ := ctx.Value(requestKey{}).(string)
	return id
}

// SubnetClaim names a subnet that a node has chosen for a network that it is about to create.
type SubnetClaim struct {
	Subnet netip.Prefix `json:"subnet"`
}
