// Package records keeps what this node has said of its endpoints in a network: the newest record or
// tombstone of each, and under which number the next one comes.
//
// It is pure: it signs, and others make durable and publish what was signed.
package records

import (
	"bytes"
	"crypto/ed25519"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"github.com/heddle-net/heddle/overlay"
)

// Counter is the version under which this node spoke last in a network.
type Counter struct {
	Incarnation uint64 `json:"incarnation"`
	Number      uint64 `json:"number"`
}

// Statement is a record that this node signed: of an endpoint, or a tombstone.
type Statement struct {
	Network  overlay.NetworkID  `json:"network"`
	Endpoint overlay.EndpointID `json:"endpoint"`
	Signed   overlay.Signed     `json:"signed"`
	// by a tombstone: not to be taken again soon
	Released []netip.Addr `json:"released,omitempty"`
}

// Version orders the statements of one network.
func (s Statement) Version() overlay.Version {
	return overlay.Version{Incarnation: s.number(`"incarnation":`), Number: s.number(`"number":`)}
}

// number is what follows a key in the record, or 0. This node has encoded it, with the version
// before all that people name; to decode the whole takes fifty times as long.
func (s Statement) number(key string) uint64 {
	_, rest, _ := bytes.Cut(s.Signed.Body, []byte(key))
	n, _ := strconv.ParseUint(string(rest[:max(0, bytes.IndexAny(rest, ",}"))]), 10, 64)
	return n
}

// Signer is as whom this node signs its records of a network.
type Signer struct {
	Key   ed25519.PrivateKey
	Place overlay.Place
	Self  overlay.NodeID
	Lease overlay.Signed
	NewID func() overlay.EndpointID // of a tombstone of nothing
}

// Log is what this node has said in one network.
type Log struct {
	network overlay.NetworkID
	counter Counter
	known   overlay.Version // the counter as the disk had it at the start
	newest  map[overlay.EndpointID]said
	// what stood when an incarnation began, until all of it is durable and told
	restated []Statement
}

// said is a statement with its version, which costs some time to find out.
type said struct {
	Statement
	version overlay.Version
}

// Load is the log as the disk has it.
func Load(id overlay.NetworkID, c Counter, all []Statement) *Log {
	l := &Log{
		network: id, counter: c, known: overlay.Version(c),
		newest: make(map[overlay.EndpointID]said, len(all)),
	}
	if c.Incarnation == 0 {
		l.counter.Incarnation = 1
	}
	for _, s := range all {
		l.newest[s.Endpoint] = said{s, s.Version()}
	}
	return l
}

// Counter is the version of the newest statement.
func (l *Log) Counter() Counter { return l.counter }

// Newest is what was said last of an endpoint.
func (l *Log) Newest(id overlay.EndpointID) Statement { return l.newest[id].Statement }

// Restated is what stood when the incarnation began. It goes with whatever is made durable or told,
// until Settle.
func (l *Log) Restated() []Statement { return slices.Clone(l.restated) }

// All is the newest of each endpoint, in the order of their versions.
func (l *Log) All() (all []Statement) {
	for _, s := range slices.SortedFunc(maps.Values(l.newest), func(x, y said) int {
		return x.version.Compare(y.version)
	}) {
		all = append(all, s.Statement)
	}
	return all
}

// Signed is what was signed of statements.
func Signed(all []Statement) (s []overlay.Signed) {
	for _, one := range all {
		s = append(s, one.Signed)
	}
	return s
}

// State signs what is to be said of an endpoint next. It must be durable before it is told.
func (l *Log) State(by Signer, r overlay.Record) (Statement, error) {
	s, err := l.sign(by, r)
	if err == nil {
		l.newest[r.Endpoint] = s
	}
	return s.Statement, err
}

// sign signs a record under the next number, and does not keep it.
func (l *Log) sign(by Signer, r overlay.Record) (said, error) {
	r.V, r.Place, r.Network, r.Owner = 1, by.Place, l.network, by.Self
	r.Incarnation, r.Number, r.Lease = l.counter.Incarnation, l.counter.Number+1, by.Lease.Digest()
	s, err := overlay.Sign(overlay.DomainRecord, by.Key, r.SplitNames())
	if err == nil {
		l.counter.Number++
	}
	return said{Statement{Network: l.network, Endpoint: r.Endpoint, Signed: s}, r.Version()}, err
}

// Restore takes back what was said of an endpoint after an earlier statement: it could not be made
// durable.
func (l *Log) Restore(before Statement) {
	l.newest[before.Endpoint] = said{before, before.Version()}
}
