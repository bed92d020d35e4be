package overlay

import (
	"net/netip"
	"time"
)

// InitRequest creates a cluster with this node as its first manager. Without an advertise address,
// the only global address of a physical device is used. If there are several, the error lists them.
type InitRequest struct {
	AdvertiseAddr string `json:"advertiseAddr,omitempty"` // IP address, interface or DNS name
	ListenAddr    string `json:"listenAddr,omitempty"`    // IP address; default: all
	// DataPathAddr is an IP address or interface. It defaults to the advertise address.
	DataPathAddr   string         `json:"dataPathAddr,omitempty"`
	DataPathPort   uint16         `json:"dataPathPort,omitempty"` // default 4789
	Pools          []netip.Prefix `json:"pools,omitempty"`
	PoolMaskLength int            `json:"poolMaskLength,omitempty"` // for the IPv4 pools
	Autolock       bool           `json:"autolock,omitempty"`       // encrypt manager state at rest
	// TransitSubnet holds the nodes' IPv4 transit addresses. The default is 247.104.0.0/16.
	TransitSubnet netip.Prefix `json:"transitSubnet,omitzero"`
	// IfNotExists accepts a node that is already a manager of a cluster with these settings.
	IfNotExists bool `json:"ifNotExists,omitempty"`
}

// JoinRequest joins this node to a cluster.
type JoinRequest struct {
	Managers      []string     `json:"managers"` // HOST[:PORT]
	Token         string       `json:"token"`
	AdvertiseAddr string       `json:"advertiseAddr,omitempty"`
	ListenAddr    string       `json:"listenAddr,omitempty"`
	DataPathAddr  string       `json:"dataPathAddr,omitempty"`
	Availability  Availability `json:"availability,omitempty"`
	// IfNotExists accepts a node that is already in the token's cluster, and has the token's role.
	IfNotExists bool `json:"ifNotExists,omitempty"`
}

// MemberReply is the response to an init or join request.
type MemberReply struct {
	Node NodeID `json:"node"`
	Role Role   `json:"role"`
	Join string `json:"join,omitempty"` // after init: the command to run on other hosts
	// UnlockKey unlocks the managers after a restart. It is set if init enabled autolock.
	UnlockKey string `json:"unlockKey,omitempty"`
	// Existed is set if a request with IfNotExists changed nothing.
	Existed bool `json:"existed,omitempty"`

	Warnings []string `json:"warnings,omitempty"` // remaining problems, each with a remedy
}

// TokenRow is a join token without its secret.
type TokenRow struct {
	ID      string
	Role    Role
	Created time.Time
	Expires time.Time `json:",omitzero"` // zero for never
	Uses    int       // remaining uses; -1 for unlimited

	Node *NodeTemplate `json:",omitempty"` // nil if the token sets nothing
}

// TokenRequest creates a join token.
type TokenRequest struct {
	Role Role `json:"role"`
	// TTL defaults to 24 h for workers and 1 h for managers. With 0, the token never expires.
	TTL *time.Duration `json:"ttl,omitempty"`
	// Uses defaults to unlimited for workers and 1 for managers. 0 means unlimited.
	Uses *int `json:"uses,omitempty"`
	// Node is set on each node that joins with the token.
	Node *NodeTemplate `json:"node,omitempty"`
}

// TokenReply contains a new join token. The token cannot be retrieved again.
type TokenReply struct {
	Row   TokenRow `json:"row"`
	Token string   `json:"token"`
	Join  string   `json:"join"` // the command to run on the joining host
}
