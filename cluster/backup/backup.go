// Package backup is the form of a backup: one file with all that a cluster's managers agree on.
//
// The first line says in clear text what the file is: its mark, and a Header as JSON. What follows
// is that line once more and the state's snapshot, compressed by gzip (RFC 1952) and, unless there
// is no key, encrypted by age (age-encryption.org/v1). So it is read whole, or not at all.
package backup

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"filippo.io/age"

	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
)

// Header is what can be read without a key: format "backup".
type Header struct {
	V        int       `json:"v"`
	Heddle   string    `json:"heddle"` // the version that wrote it
	Cluster  string    `json:"cluster"`
	Epoch    uint64    `json:"epoch"`
	Revision uint64    `json:"revision"`
	Level    int       `json:"level"` // the cluster's feature level
	Made     time.Time `json:"made"`
	Lock     Lock      `json:"lock"`
}

// Lock is what opens a backup.
type Lock string

const (
	Open       Lock = "none"
	Passphrase Lock = "passphrase"
	Keys       Lock = "keys" // of age
)

const (
	mark    = "heddle backup "
	ageMark = "age-encryption.org/"
)

// Write writes a snapshot of the state for whoever has one of the keys, or for all without any.
func Write(
	w io.Writer, snapshot []byte, heddle string, now time.Time, to ...age.Recipient,
) (h Header, err error) {
	v, err := read(snapshot)
	if err != nil {
		return h, err
	}
	h = Header{
		V: 1, Heddle: heddle, Cluster: v.Cluster, Epoch: overlay.EpochOf(v.Revision),
		Revision: v.Revision, Level: v.Level, Made: now.UTC().Truncate(time.Second), Lock: lock(to),
	}
	line, err := json.Marshal(h)
	if err != nil {
		return h, err
	}
	line = append(append([]byte(mark), line...), '\n')
	if _, err := w.Write(line); err != nil {
		return h, err
	}
	sealed := io.WriteCloser(nopCloser{w})
	if len(to) > 0 {
		if sealed, err = age.Encrypt(w, to...); err != nil {
			return h, fmt.Errorf("encrypt the backup: %w", err)
		}
	}
	packed := gzip.NewWriter(sealed)
	_, err = packed.Write(append(line, snapshot...))
	return h, errors.Join(err, packed.Close(), sealed.Close())
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }

func lock(to []age.Recipient) Lock {
	if len(to) == 0 {
		return Open
	}
	if _, is := to[0].(*age.ScryptRecipient); is {
		return Passphrase
	}
	return Keys
}

// read opens a snapshot as a manager would.
func read(snapshot []byte) (*state.View, error) {
	s := state.New()
	if err := s.Restore(bytes.NewReader(snapshot)); err != nil {
		return nil, err
	}
	v := s.View()
	if !v.Ready() {
		return nil, overlay.Errorf(overlay.Unavailable,
			"this manager has nothing of its cluster yet; back up on another one")
	}
	return v, nil
}

// File is a backup of which the header was read.
type File struct {
	Header
	line []byte
	rest io.Reader
}

// ReadHeader reads what a backup says without a key.
func ReadHeader(r io.Reader) (*File, error) {
	b := bufio.NewReader(r)
	line, err := b.ReadSlice('\n')
	switch {
	case bytes.HasPrefix(line, []byte(ageMark)):
		return nil, overlay.Errorf(overlay.Invalid, "it was encrypted by age, but is no backup")
	case !bytes.HasPrefix(line, []byte(mark)):
		if err != nil && err != io.EOF && err != bufio.ErrBufferFull {
			return nil, err
		}
		return nil, overlay.Errorf(overlay.Invalid, "it is no backup of heddle")
	case err != nil:
		return nil, damaged(err)
	}
	f := &File{line: bytes.Clone(line), rest: b}
	text := f.line[len(mark):]
	var head struct{ V int }
	if err := json.Unmarshal(text, &head); err != nil {
		return nil, damaged(err)
	}
	if err := overlay.CheckVersion("backup", head.V); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &f.Header); err != nil {
		return nil, damaged(err)
	}
	if f.Level > state.Level {
		return nil, overlay.Errorf(overlay.Unread, "it is of a cluster of feature level %d, and this build reads 1 to %d; use heddle %s or newer", f.Level, state.Level, f.Heddle)
	}
	return f, nil
}

func damaged(err error) error {
	return overlay.Errorf(overlay.Invalid,
		"the backup is damaged or cut short (%w); take another one", err)
}

// Snapshot reads the rest, and checks that it opens as a state.
func (f *File) Snapshot(keys ...age.Identity) ([]byte, *state.View, error) {
	r := f.rest
	if f.Lock != Open {
		var err error
		r, err = age.Decrypt(r, keys...)
		if _, no := errors.AsType[*age.NoIdentityMatchError](err); no {
			if f.Lock == Passphrase {
				return nil, nil, overlay.Errorf(overlay.Denied, "the passphrase is wrong")
			}
			return nil, nil, overlay.Errorf(overlay.Denied, "it was encrypted for other keys")
		}
		if err != nil {
			return nil, nil, damaged(err)
		}
	}
	packed, err := gzip.NewReader(r)
	if err != nil {
		return nil, nil, damaged(err)
	}
	all, err := io.ReadAll(packed)
	if err != nil {
		return nil, nil, damaged(err)
	}
	snapshot, whole := bytes.CutPrefix(all, f.line)
	if !whole {
		return nil, nil, damaged(errors.New("its first line was changed"))
	}
	v, err := read(snapshot)
	if err != nil {
		return nil, nil, damaged(err)
	}
	return snapshot, v, nil
}
