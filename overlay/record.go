package overlay

import (
	"cmp"
	"net/netip"
	"slices"
)

// Record is a node's description of one of its endpoints. It is signed with the node's key and
// covered by the node's lease. The endpoint's location comes from the owner's node record.
type Record struct {
	V int `json:"v"`
	Place
	Network  NetworkID  `json:"network"`
	Endpoint EndpointID `json:"endpoint"`
	Owner    NodeID     `json:"owner"`
	// Incarnation starts at 1 and increases when the owner has lost its stored records.
	Incarnation uint64 `json:"incarnation"`
	// Number is the sequence number of the owner's changes in this network. It starts at 1 and has
	// no gaps.
	Number   uint64 `json:"number"`
	Workload string `json:"workload,omitempty"`
	// MAC is zero if the workload shares the MAC address of a host interface.
	MAC       MAC               `json:"mac"`
	IPs       []netip.Addr      `json:"ips,omitempty"`
	Names     []string          `json:"names,omitempty"`     // the first is Workload
	LongNames []string          `json:"longNames,omitempty"` // see SplitNames
	Wildcards []string          `json:"wildcards,omitempty"` // see SplitNames
	Service   string            `json:"service,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	Health    string            `json:"health,omitempty"` // see HealthStarting
	// Since is when Health last changed, in Unix seconds on the owner's clock. It is for display
	// only.
	Since int64   `json:"since,omitempty"`
	Taken []Taken `json:"taken,omitempty"` // announced allowed addresses, outside the lease
	VM    bool    `json:"vm,omitempty"`    // a virtual machine, which may migrate
	// Host is set if the workload is the owner's host. Older builds omit it, and relay but ignore it.
	Host bool `json:"host,omitempty"`
	// Tags are as the owner assigned them. Builds before feature level 10 relay but ignore them.
	Tags []string `json:"tags,omitempty"`
	// IgnoredTags is not transmitted. A receiver moves those Tags here that the owner may not assign.
	IgnoredTags []string `json:"-"`
	// Device is set for a laptop or phone, which may be offline.
	Device *Device `json:"device,omitempty"`
	// Bandwidth is set for a virtual machine with limits, so that they follow it when it migrates.
	Bandwidth *Bandwidth `json:"bandwidth,omitempty"`
	// Options is set for a virtual machine. It holds those options of its attach that have no field
	// above, so that they follow it too. Older builds omit it, and relay but ignore it.
	Options *AttachRequest `json:"options,omitempty"`
	// Deleted marks a tombstone, which has no addresses or names.
	Deleted bool `json:"deleted,omitempty"`
	// Connections is set while the endpoint is removed. Older builds omit it, and relay but ignore it.
	Connections Connections `json:"connections,omitempty"`
	Lease       string      `json:"lease,omitempty"` // digest of the lease that covers IPs
	// Floor is the compaction watermark: the owner's records of this incarnation up to this number
	// are obsolete. Live endpoints were republished with numbers between Floor and Number.
	Floor uint64 `json:"floor,omitempty"`
}

// Connections says what has become of the TCP connections of an endpoint that is removed. It is empty if its
// node does not know, or if a virtual machine takes them to another node.
type Connections string

const (
	// ConnectionsClosing is for the last record before the tombstone. The endpoint is no backend any more, but
	// still receives the resets of its services' clients.
	ConnectionsClosing Connections = "closing"
	// ConnectionsClosed means that every other end has acknowledged the end of its connection.
	ConnectionsClosed Connections = "closed"
	// ConnectionsOpen means that the workload still has some, which continue if it gets its address again.
	ConnectionsOpen Connections = "open"
	// ConnectionsLost means that none can continue, and that their other ends may not know.
	ConnectionsLost Connections = "lost"
)

// SplitNames returns the record in the form that is signed, with names of more than 63 characters
// moved to LongNames, and wildcards to Wildcards. Older builds reject such entries in Names, but
// ignore unknown fields.
func (r Record) SplitNames() Record {
	r.Names, r.Wildcards = SplitWildcards(r.Names)

	isLong := func(name string) bool { return len(name) > maxName }
	isShort := func(name string) bool { return !isLong(name) }
	if slices.ContainsFunc(r.Names, isLong) {
		r.LongNames = slices.DeleteFunc(slices.Clone(r.Names), isShort)
		r.Names = slices.DeleteFunc(slices.Clone(r.Names), isLong)
	}
	return r
}

// JoinNames is the inverse of SplitNames.
func (r Record) JoinNames() Record {
	if len(r.LongNames)+len(r.Wildcards) > 0 {
		r.Names = slices.Concat(r.Names, r.LongNames, r.Wildcards)
		r.LongNames, r.Wildcards = nil, nil
	}
	return r
}

// Version orders the records of one owner in one network.
type Version struct {
	Incarnation uint64 `json:"i"`
	Number      uint64 `json:"n"`
}

// Compare returns -1 if v is older than w, 0 if they are equal, and +1 if v is newer.
func (v Version) Compare(w Version) int {
	if v.Incarnation != w.Incarnation {
		return cmp.Compare(v.Incarnation, w.Incarnation)
	}
	return cmp.Compare(v.Number, w.Number)
}

// Version returns the record's position among its owner's records in the network.
func (r Record) Version() Version { return Version{Incarnation: r.Incarnation, Number: r.Number} }

// Claim is a verified record, with the data needed to relay it and to rank it against other owners'
// claims to the same address.
type Claim struct {
	Record  Record
	Granted []uint64 // Raft index at which IPs[i] was granted to the owner
	Signed  Signed
	Lease   Signed
}

// Beats reports whether c has a more recent right to the address than o, by cluster epoch and then
// by the Raft index of the grant. Claims of the same owner are ordered by version.
func (c Claim) Beats(o Claim, a netip.Addr) bool {
	if c.Record.Owner == o.Record.Owner {
		return c.Record.Version().Compare(o.Record.Version()) > 0
	}
	if c.Record.Epoch != o.Record.Epoch {
		return c.Record.Epoch > o.Record.Epoch
	}
	return c.grantIndex(a) > o.grantIndex(a)
}

// grantIndex returns the Raft index at which a was granted to the owner, or 0 if c does not claim it.
func (c Claim) grantIndex(a netip.Addr) uint64 {
	if i := slices.Index(c.Record.IPs, a); i >= 0 && i < len(c.Granted) {
		return c.Granted[i]
	}
	return 0
}
