// Package backup implements the backup file format, which holds a cluster's entire replicated
// state.
//
// The first line is plain text: a magic prefix and a Header as JSON. The rest is a copy of that
// line followed by the state snapshot, compressed with gzip (RFC 1952) and optionally encrypted
// with age (age-encryption.org/v1). A truncated or corrupt file is therefore always detected.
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

// Header is the part of the "backup" format that can be read without a key.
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

// Lock is the kind of secret that decrypts a backup.
type Lock string

const (
	Open       Lock = "none"
	Passphrase Lock = "passphrase"
	Keys       Lock = "keys" // age identities
)

const (
	magic    = "heddle backup "
	ageMagic = "age-encryption.org/"
)

// Write writes a backup of a state snapshot, encrypted to the recipients if there are any.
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
	line = append(append([]byte(magic), line...), '\n')
	if _, err := w.Write(line); err != nil {
		return h, err
	}
	encrypted := io.WriteCloser(nopCloser{w})
	if len(to) > 0 {
		if encrypted, err = age.Encrypt(w, to...); err != nil {
			return h, fmt.Errorf("failed to encrypt backup: %w", err)
		}
	}
	compressed := gzip.NewWriter(encrypted)
	_, err = compressed.Write(append(line, snapshot...))
	return h, errors.Join(err, compressed.Close(), encrypted.Close())
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }

func lock(to []age.Recipient) Lock {
	if len(to) == 0 {
		return Open
	}
	if _, ok := to[0].(*age.ScryptRecipient); ok {
		return Passphrase
	}
	return Keys
}

// read loads a snapshot as a manager would.
func read(snapshot []byte) (*state.View, error) {
	s := state.New()
	if err := s.Restore(bytes.NewReader(snapshot)); err != nil {
		return nil, err
	}
	v := s.View()
	if !v.Ready() {
		return nil, overlay.Errorf(overlay.Unavailable,
			"this manager has no cluster state yet; run the backup on another manager")
	}
	return v, nil
}

// File is a backup whose header has been read.
type File struct {
	Header
	line []byte
	rest io.Reader
}

// ReadHeader reads a backup's header, which needs no key.
func ReadHeader(r io.Reader) (*File, error) {
	b := bufio.NewReader(r)
	line, err := b.ReadSlice('\n')
	switch {
	case bytes.HasPrefix(line, []byte(ageMagic)):
		return nil, overlay.Errorf(overlay.Invalid, "file is encrypted with age but is not a heddle backup")
	case !bytes.HasPrefix(line, []byte(magic)):
		if err != nil && err != io.EOF && err != bufio.ErrBufferFull {
			return nil, err
		}
		return nil, overlay.Errorf(overlay.Invalid, "file is not a heddle backup")
	case err != nil:
		return nil, errCorrupt(err)
	}
	f := &File{line: bytes.Clone(line), rest: b}
	text := f.line[len(magic):]
	var head struct{ V int }
	if err := json.Unmarshal(text, &head); err != nil {
		return nil, errCorrupt(err)
	}
	if err := overlay.CheckVersion("backup", head.V); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &f.Header); err != nil {
		return nil, errCorrupt(err)
	}
	if f.Level > state.Level {
		return nil, overlay.Errorf(overlay.Unread, "backup has feature level %d, but this build supports 1 to %d; use heddle %s or newer", f.Level, state.Level, f.Heddle)
	}
	return f, nil
}

func errCorrupt(err error) error {
	return overlay.Errorf(overlay.Invalid,
		"backup is corrupt or truncated (%w); use another backup", err)
}

// Snapshot reads the rest of the file and checks that it holds a valid state.
func (f *File) Snapshot(keys ...age.Identity) ([]byte, *state.View, error) {
	r := f.rest
	if f.Lock != Open {
		var err error
		r, err = age.Decrypt(r, keys...)
		if _, mismatch := errors.AsType[*age.NoIdentityMatchError](err); mismatch {
			if f.Lock == Passphrase {
				return nil, nil, overlay.Errorf(overlay.Denied, "incorrect passphrase")
			}
			return nil, nil, overlay.Errorf(overlay.Denied, "backup was encrypted for other keys")
		}
		if err != nil {
			return nil, nil, errCorrupt(err)
		}
	}
	compressed, err := gzip.NewReader(r)
	if err != nil {
		return nil, nil, errCorrupt(err)
	}
	all, err := io.ReadAll(compressed)
	if err != nil {
		return nil, nil, errCorrupt(err)
	}
	snapshot, intact := bytes.CutPrefix(all, f.line)
	if !intact {
		return nil, nil, errCorrupt(errors.New("header was modified"))
	}
	v, err := read(snapshot)
	if err != nil {
		return nil, nil, errCorrupt(err)
	}
	return snapshot, v, nil
}
