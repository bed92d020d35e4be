// Package records keeps the log of this node's records in one network: the latest record or
// tombstone of each endpoint, and the version counter.
//
// The package only signs records. The caller saves and publishes them.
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

// Counter is the version of this node's latest record in a network.
type Counter struct {
	Incarnation uint64 `json:"incarnation"`
	Number      uint64 `json:"number"`
}

// Statement is an endpoint record or tombstone that this node signed.
type Statement struct {
	Network  overlay.NetworkID  `json:"network"`
	Endpoint overlay.EndpointID `json:"endpoint"`
	Signed   overlay.Signed     `json:"signed"`
	// Released lists the addresses that a tombstone freed, which should not be reused soon.
	Released []netip.Addr `json:"released,omitempty"`
	// Workload is the name that a tombstone freed.
	Workload string `json:"workload,omitempty"`
}

// Version returns the statement's version, which orders it within its network.
func (s Statement) Version() overlay.Version {
	return overlay.Version{Incarnation: s.number(`"incarnation":`), Number: s.number(`"number":`)}
}

// number returns the integer that follows key in the encoded record, or 0. This is safe because
// this node encoded the record, with the version before any user-supplied text. Decoding the whole
// record takes 50 times as long.
func (s Statement) number(key string) uint64 {
	_, rest, _ := bytes.Cut(s.Signed.Body, []byte(key))
	digits := rest[:max(0, bytes.IndexAny(rest, ",}"))]
	n, _ := strconv.ParseUint(string(digits), 10, 64)
	return n
}

// Signer is the identity with which this node signs records in a network.
type Signer struct {
	Key   ed25519.PrivateKey
	Place overlay.Place
	Self  overlay.NodeID
	Lease overlay.Signed
	NewID func() overlay.EndpointID // returns an ID for a placeholder tombstone
}

// Log holds this node's records in one network.
type Log struct {
	network   overlay.NetworkID
	counter   Counter
	atStartup overlay.Version // the counter on disk at startup
	newest    map[overlay.EndpointID]entry
	// reissued holds the first records of a new incarnation until they are saved and published.
	reissued []Statement
}

// entry is a statement with its version cached.
type entry struct {
	Statement
	version overlay.Version
}

func newEntry(s Statement) entry { return entry{Statement: s, version: s.Version()} }

// Load returns a log with the stored counter and statements.
func Load(id overlay.NetworkID, counter Counter, statements []Statement) *Log {
	l := &Log{
		network:   id,
		counter:   counter,
		atStartup: overlay.Version(counter),
		newest:    make(map[overlay.EndpointID]entry, len(statements)),
	}
	if counter.Incarnation == 0 {
		l.counter.Incarnation = 1
	}

	for _, s := range statements {
		l.newest[s.Endpoint] = newEntry(s)
	}
	return l
}

// Counter returns the version of the latest statement.
func (l *Log) Counter() Counter { return l.counter }

// Newest returns an endpoint's latest statement.
func (l *Log) Newest(id overlay.EndpointID) Statement { return l.newest[id].Statement }

// Reissued returns the records from Begin. Until FinishReissue, they must accompany everything that is
// saved or published.
func (l *Log) Reissued() []Statement { return slices.Clone(l.reissued) }

// All returns the latest statement of each endpoint, ordered by version.
func (l *Log) All() (all []Statement) {
	byVersion := func(x, y entry) int { return x.version.Compare(y.version) }
	for _, s := range slices.SortedFunc(maps.Values(l.newest), byVersion) {
		all = append(all, s.Statement)
	}
	return all
}

// Signed returns the signed records of the statements.
func Signed(statements []Statement) (signed []overlay.Signed) {
	for _, s := range statements {
		signed = append(signed, s.Signed)
	}
	return signed
}

// Append signs an endpoint's next record and adds it to the log. It must be saved before it is
// published.
func (l *Log) Append(signer Signer, r overlay.Record) (Statement, error) {
	s, err := l.sign(signer, r)
	if err == nil {
		l.newest[r.Endpoint] = s
	}
	return s.Statement, err
}

// sign signs a record with the next number, without adding it to the log.
func (l *Log) sign(signer Signer, r overlay.Record) (entry, error) {
	r.V = 1
	r.Place = signer.Place
	r.Network = l.network
	r.Owner = signer.Self
	r.Incarnation = l.counter.Incarnation
	r.Number = l.counter.Number + 1
	r.Lease = signer.Lease.Digest()

	signed, err := overlay.Sign(overlay.DomainRecord, signer.Key, r.SplitNames())
	if err == nil {
		l.counter.Number++
	}
	s := Statement{Network: l.network, Endpoint: r.Endpoint, Signed: signed}
	return entry{Statement: s, version: r.Version()}, err
}
