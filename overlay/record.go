package overlay

import (
	"net/netip"
	"slices"
)

// Record is what a node says of one of its endpoints, signed by the node's key and covered
// by the node's lease. Where the endpoint is, is a look-up of the owner's node record.
type Record struct {
	V int `json:"v"`
	Place
	Network  NetworkID  `json:"network"`
	Endpoint EndpointID `json:"endpoint"`
	Owner    NodeID     `json:"owner"`
	// of the owner's own table, from 1; grows when the owner lost its disk
	Incarnation uint64 `json:"incarnation"`
	// counts the owner's changes in this network, from 1, without gaps
	Number   uint64 `json:"number"`
	Workload string `json:"workload,omitempty"`
	// zero where workloads have that of a link of their host
	MAC       MAC               `json:"mac"`
	IPs       []netip.Addr      `json:"ips,omitempty"`
	Names     []string          `json:"names,omitempty"`     // the first is Workload
	LongNames []string          `json:"longNames,omitempty"` // see SplitNames
	Service   string            `json:"service,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	Health    string            `json:"health,omitempty"` // see HealthStarting and the others
	// of Health: Unix seconds by the owner's clock, for people
	Since int64   `json:"since,omitempty"`
	Taken []Taken `json:"taken,omitempty"` // of what its network allows, outside of the lease
	VM    bool    `json:"vm,omitempty"`    // a virtual machine, which another node may take over
	// a tombstone: the endpoint is gone; IPs and names are empty
	Deleted bool   `json:"deleted,omitempty"`
	Lease   string `json:"lease,omitempty"` // digest of the lease that covers IPs
	// the owner's records of this incarnation up to that number count no more: what stands was
	// stated again between it and this one
	Floor uint64 `json:"floor,omitempty"`
}

// SplitNames is the record as it is signed: names of more than 63 characters are in LongNames.
// Builds before feature level 6 refuse a record that has them in Names, and pass over fields that
// they do not know.
func (r Record) SplitNames() Record {
	long := func(name string) bool { return len(name) > maxName }
	if slices.ContainsFunc(r.Names, long) {
		r.LongNames = slices.DeleteFunc(slices.Clone(r.Names),
			func(n string) bool { return !long(n) })
		r.Names = slices.DeleteFunc(slices.Clone(r.Names), long)
	}
	return r
}

// JoinNames is the record with all names in Names.
func (r Record) JoinNames() Record {
	if len(r.LongNames) > 0 {
		r.Names, r.LongNames = slices.Concat(r.Names, r.LongNames), nil
	}
	return r
}

// Version orders the records of one owner in one network.
type Version struct {
	Incarnation uint64 `json:"i"`
	Number      uint64 `json:"n"`
}

func (v Version) Compare(w Version) int {
	switch {
	case v.Incarnation != w.Incarnation:
		if v.Incarnation < w.Incarnation {
			return -1
		}
		return 1
	case v.Number < w.Number:
		return -1
	case v.Number > w.Number:
		return 1
	}
	return 0
}

func (r Record) Version() Version { return Version{r.Incarnation, r.Number} }

// Claim is a record that was checked, with what is needed to pass it on and to order it
// against other owners' claims to the same address.
type Claim struct {
	Record  Record
	Granted []uint64 // Raft index at which IPs[i] was granted to the owner
	Signed  Signed
	Lease   Signed
}

// Beats says whether the claim's right to the address comes after the other's: by (cluster
// epoch, Raft index of the grant). Claims of one owner are ordered by version instead.
func (c Claim) Beats(o Claim, a netip.Addr) bool {
	if c.Record.Owner == o.Record.Owner {
		return c.Record.Version().Compare(o.Record.Version()) > 0
	}
	if c.Record.Epoch != o.Record.Epoch {
		return c.Record.Epoch > o.Record.Epoch
	}
	return c.granted(a) > o.granted(a)
}

func (c Claim) granted(a netip.Addr) uint64 {
	if i := slices.Index(c.Record.IPs, a); i >= 0 && i < len(c.Granted) {
		return c.Granted[i]
	}
	return 0
}
