// Package rpc is the wire contract with the managers: HTTP/1.1 with JSON over the control port,
// spoken as heddle-api/1 between members and as heddle-join/1 by a node that wants to become one.
//
// Any manager answers; writes and reads that must be current are forwarded to the leader once.
// Errors travel as overlay.Error.
package rpc

import (
	"context"
	"crypto/ed25519"
	"net/netip"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// Caller is who asks, by the certificate of its connection.
type Caller struct {
	Node overlay.NodeID
	Role overlay.Role
	From netip.Addr // the other end of the request's connection, which may be another manager
}

// Backend is a manager, as the handler needs one: CallerOf is for whom it acts. Methods that change
// something, and those called after Verify, run on the leader; they answer with kind Unavailable
// where another manager, or a later try, may do better.
type Backend interface {
	// Leader is the manager that leads as far as this one knows, or "". self says that it is
	// this one, ready to answer.
	Leader() (id overlay.NodeID, self bool)
	// LeaderChanged returns a channel that is closed when Leader may answer otherwise.
	LeaderChanged() <-chan struct{}
	// Verify returns when this manager knows that it leads and its state is current.
	Verify(context.Context) error

	calls.Cluster

	Join(context.Context, JoinRequest) (JoinReply, error)
	// Terms and DialBack are for a node with a valid token, on the manager that it asks. Without
	// a blocked port the request goes on to Join.
	Terms(ctx context.Context, r TermsRequest, source netip.Addr) (Terms, error)
	DialBack(ctx context.Context, r JoinRequest, source netip.Addr) (JoinReply, error)
	// What follows is for the calling node.

	Grant(context.Context, GrantRequest) (GrantReply, error)
	Renew(context.Context) (Certificate, error)
	Leave(context.Context) error
	UpdateSelf(context.Context, Addresses) (overlay.Node, error)
	// Release takes back addresses of its lease; the statement says which.
	Release(context.Context, overlay.Signed) (GrantReply, error)
	ManagerReady(context.Context, Ready) error
	ManagerForgot(context.Context) (Learner, error)
	// Learn takes over what a node holds of an earlier epoch, and says at which revision it did.
	Learn(context.Context, Late) (revision uint64, err error)

	Source // what watch streams are made of
}

// Holder answers what managers ask of any node, about its leases and keys.
type Holder interface {
	// Release gives up addresses that idle.
	Release(context.Context, overlay.ReleaseRequest) (overlay.ReleaseReply, error)
	// Forgot returns without error when nothing in this node's kernel leads to a removed node
	// any more.
	Forgot(context.Context, overlay.NodeID) error
	// TakeKeys returns without error when this node goes by the keys of a revision of the facts, or
	// a later one: that of gossip, and the CA, by which it has its certificate. Before level 7 it
	// was that of gossip alone.
	TakeKeys(ctx context.Context, revision uint64) error
	// Keeps are those of some ports at which programs of this node listen.
	Keeps(context.Context, []overlay.Publish) ([]overlay.KeptPort, error)
}

// Source is a state that can be followed.
type Source interface {
	// FactsFor is what a node may see.
	FactsFor(overlay.NodeID) *overlay.Facts
	// Since is the difference between what the node could see at a revision and now; false
	// means that only the whole helps.
	Since(revision uint64, node overlay.NodeID) (overlay.Delta, bool)
	// Changed returns a channel that is closed when the state is newer than the revision.
	Changed(revision uint64) <-chan struct{}
	// Beat is how fresh the state is.
	Beat() Beat
	// History is what the state has told up to an entry of the log, or to its newest one if that is
	// older.
	History(entry uint64) History
	// Meet looks at what a node has heard that begins to follow this state. With an error the node
	// is told nothing yet.
	Meet(context.Context, overlay.NodeID, History) error
}

// Beat tells how fresh a manager's state is.
type Beat struct {
	Leader overlay.NodeID `json:"leader,omitempty"` // "" when it knows of none
	Commit uint64         `json:"commit"`           // its Raft commit index
	Age    int64          `json:"age"`              // ms since it heard of it: 0 on it, -1 for never
}

// JoinRequest is what a node that wants to become a member says (format "join").
type JoinRequest struct {
	V       int               `json:"v"`
	Node    overlay.NodeID    `json:"node"`
	Key     ed25519.PublicKey `json:"key"`
	Name    string            `json:"name"`
	Control netip.AddrPort    `json:"control"`
	Gossip  netip.AddrPort    `json:"gossip"`
	Secret  []byte            `json:"secret"` // the token's
	Hello   overlay.Hello     `json:"hello"`

	// What a manager dials back before it takes the node in; see package cluster. With an empty
	// Probe it does not.
	Probe    []byte         `json:"probe,omitempty"` // drawn by the node
	DataPath netip.AddrPort `json:"dataPath,omitzero"`
}

// TermsRequest is what a node asks Terms with.
type TermsRequest struct {
	Secret []byte `json:"secret"` // the token's
}

// Terms are what a node must know of a cluster before it can join (format "join").
type Terms struct {
	V            int    `json:"v"`
	DataPathPort uint16 `json:"dataPathPort"`
	DataPath6    bool   `json:"dataPath6,omitempty"` // VXLAN travels over IPv6
	// Source is where the request came from, as this manager sees it. Older ones say nothing.
	Source netip.Addr `json:"source,omitzero"`
}

// Blocked is a port of a joining node that the manager which it asked does not reach.
type Blocked struct {
	Proto string         `json:"proto"` // "tcp" or "udp"
	Addr  netip.AddrPort `json:"addr"`
	Err   string         `json:"err"`
}

// Certificate is a node certificate and what it belongs to.
type Certificate struct {
	overlay.Place
	Cert []byte `json:"cert"` // DER
	CA   []byte `json:"ca"`   // DER
	// Former lead from CAs that were replaced to this one; see package pki.
	Former [][]byte `json:"former,omitempty"`
}

// JoinReply makes a node a member.
type JoinReply struct {
	V     int           `json:"v"`
	Node  overlay.Node  `json:"node"`
	Facts overlay.Facts `json:"facts"`
	Hello overlay.Hello `json:"hello"`
	Certificate

	// A node that is not reached is not taken in, and gets these alone.
	Blocked []Blocked  `json:"blocked,omitempty"`
	Manager string     `json:"manager,omitempty"` // the name of the manager that dialled
	Source  netip.Addr `json:"source,omitzero"`   // of the request, as that manager saw it
}

// GrantRequest asks for addresses of a network: Want more of each family, and those named.
type GrantRequest struct {
	Network string       `json:"network"` // name, ID or prefix
	Want    int          `json:"want,omitempty"`
	Addrs   []netip.Addr `json:"addrs,omitempty"`
	Spare   bool         `json:"spare,omitempty"` // for the reserve: nobody is pressed for it
	Bare    bool         `json:"bare,omitempty"`  // none: the node takes part without an address
	Move    string       `json:"move,omitempty"`  // the virtual machine whose Addrs are taken over
}

// GrantReply is a network with all its leases at a revision.
type GrantReply struct {
	Network  overlay.Network                   `json:"network"`
	Leases   map[overlay.NodeID]overlay.Signed `json:"leases"`
	Revision uint64                            `json:"revision"`
}

// Addresses are where a node answers; what is not set stays as it is.
type Addresses struct {
	Control netip.AddrPort `json:"control,omitzero"`
	Gossip  netip.AddrPort `json:"gossip,omitzero"`
}

// Ready says that a node with the manager role runs Raft, and how much of the log it has.
type Ready struct {
	Last uint64 `json:"last"`
}

// Learner says after which entry of the log a manager that forgot it may be given a vote again.
type Learner struct {
	After uint64 `json:"after"`
}

// nobody stands for a joining node, which is no member yet, in headerFor.
const nobody overlay.NodeID = "joiner"

// Headers between managers, honoured from managers alone, and the ID of a request, by which a
// retry is recognised.
const (
	headerFor     = "X-Heddle-For"     // NODE ROLE of the original caller
	headerRequest = "X-Heddle-Request" // at most 64 bytes
)

type requestKey struct{}

type callerKey struct{}

// WithCaller gives who asks to what a handler calls.
func WithCaller(ctx context.Context, by Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, by)
}

// CallerOf is who has asked for what ctx belongs to, or nobody.
func CallerOf(ctx context.Context) Caller {
	by, _ := ctx.Value(callerKey{}).(Caller)
	return by
}

// WithRequest gives the request ID to what a handler calls.
func WithRequest(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, requestKey{}, id)
}

// RequestOf is the ID of the request that ctx belongs to, or "".
func RequestOf(ctx context.Context) string {
	id, _ := ctx.Value(requestKey{}).(string)
	return id
}
