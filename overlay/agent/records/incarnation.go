package records

import (
	"errors"
	"maps"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Endpoint is a local endpoint and its current record.
type Endpoint struct {
	Record   overlay.Record
	Lost     bool
	Changing bool // its latest record may not be saved or published yet
}

// IsBehind reports whether peers hold a newer record of this node than it had on disk at startup,
// as after a restore from a snapshot. The node may have reused those numbers since.
func (l *Log) IsBehind(remote overlay.Version) bool {
	return remote.Compare(l.atStartup) > 0 && remote.Incarnation >= l.counter.Incarnation
}

// Renew starts an incarnation. This invalidates all earlier records, so the records of live
// endpoints must be reissued.
func (l *Log) Renew(incarnation uint64) {
	l.counter = Counter{Incarnation: incarnation}
	l.reissued = nil
}

// Begin starts an incarnation and reissues the records of live endpoints. Reissued returns them
// until FinishReissue is called.
func (l *Log) Begin(signer Signer, incarnation uint64, endpoints []Endpoint) ([]Statement, error) {
	l.Renew(incarnation)
	statements, err := l.Reissue(signer, endpoints)
	l.reissued = statements
	return statements, err
}

// FinishReissue marks the reissued records of an incarnation as saved and published.
func (l *Log) FinishReissue(incarnation uint64) {
	if l.counter.Incarnation == incarnation {
		l.reissued = nil
	}
}

// SignedByOtherNode reports whether a record of this incarnation was signed under another node ID.
func (l *Log) SignedByOtherNode(self overlay.NodeID) bool {
	for _, s := range l.newest {
		if s.version.Incarnation != l.counter.Incarnation {
			continue
		}
		var r overlay.Record
		if err := s.Signed.Decode(overlay.DomainRecord, &r); err == nil && r.Owner != self {
			return true
		}
	}
	return false
}

// NeedsReissue reports whether a live endpoint has no record in the current incarnation.
func (l *Log) NeedsReissue(endpoints []Endpoint) bool {
	return slices.ContainsFunc(endpoints, l.needsRecord)
}

func (l *Log) needsRecord(e Endpoint) bool {
	return !e.Lost && l.newest[e.Record.Endpoint].version.Incarnation != l.counter.Incarnation
}

// Reissue drops the records of earlier incarnations and signs one for each live endpoint that then
// has none. It adds a placeholder tombstone, so that even an empty incarnation is announced.
// Records that cannot be signed are omitted and reported in err.
func (l *Log) Reissue(signer Signer, endpoints []Endpoint) (statements []Statement, err error) {
	maps.DeleteFunc(l.newest, func(_ overlay.EndpointID, s entry) bool {
		return s.version.Incarnation < l.counter.Incarnation
	})

	unsigned := []overlay.Record{{Endpoint: signer.NewID(), Deleted: true}}
	for _, e := range endpoints {
		if l.needsRecord(e) {
			unsigned = append(unsigned, e.Record)
		}
	}

	for _, r := range unsigned {
		signed, signErr := l.Append(signer, r)
		if signErr != nil {
			err = errors.Join(err, signErr)
			continue
		}
		statements = append(statements, signed)
	}
	return statements, err
}
