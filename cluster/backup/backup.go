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

// Write writes a backup of a state snapshot, encrypted to the recipients if there are any. version is
// the version of heddle.
func Write(
	w io.Writer, snapshot []byte, version string, now time.Time, recipients ...age.Recipient,
) (Header, error) {
	view, err := loadSnapshot(snapshot)
	if err != nil {
		return Header{}, err
	}
	header := Header{
		V:        1,
		Heddle:   version,
		Cluster:  view.Cluster,
		Epoch:    overlay.EpochOf(view.Revision),
		Revision: view.Revision,
		Level:    view.Level,
		Made:     now.UTC().Truncate(time.Second),
		Lock:     lockFor(recipients),
	}

	text, err := json.Marshal(header)
	if err != nil {
		return header, err
	}
	line := fmt.Appendf(nil, "%s%s\n", magic, text)
	if _, err := w.Write(line); err != nil {
		return header, err
	}
	return header, writeBody(w, append(line, snapshot...), recipients)
}

// writeBody compresses body and, if there are recipients, encrypts it.
func writeBody(w io.Writer, body []byte, recipients []age.Recipient) error {
	var out io.WriteCloser = nopCloser{w}
	if len(recipients) > 0 {
		encrypted, err := age.Encrypt(w, recipients...)
		if err != nil {
			return fmt.Errorf("failed to encrypt backup: %w", err)
		}
		out = encrypted
	}

	compressed := gzip.NewWriter(out)
	_, err := compressed.Write(body)
	return errors.Join(err, compressed.Close(), out.Close())
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }

func lockFor(recipients []age.Recipient) Lock {
	if len(recipients) == 0 {
		return Open
	}
	if _, ok := recipients[0].(*age.ScryptRecipient); ok {
		return Passphrase
	}
	return Keys
}

// loadSnapshot loads a snapshot as a manager would.
func loadSnapshot(snapshot []byte) (*state.View, error) {
	s := state.New()
	if err := s.Restore(bytes.NewReader(snapshot)); err != nil {
		return nil, err
	}

	view := s.View()
	if !view.Ready() {
		return nil, overlay.Errorf(overlay.Unavailable,
			"this manager has no cluster state yet; run the backup on another manager")
	}
	return view, nil
}

// File is a backup whose header has been read.
type File struct {
	Header
	headerLine []byte
	body       io.Reader
}

// ReadHeader reads a backup's header, which needs no key.
func ReadHeader(r io.Reader) (*File, error) {
	buffered := bufio.NewReader(r)
	line, err := readHeaderLine(buffered)
	if err != nil {
		return nil, err
	}
	header, err := parseHeader(line[len(magic):])
	if err != nil {
		return nil, err
	}
	return &File{Header: header, headerLine: line, body: buffered}, nil
}

// readHeaderLine returns the first line of a file, if it is that of a backup.
func readHeaderLine(r *bufio.Reader) ([]byte, error) {
	line, err := r.ReadSlice('\n')
	if bytes.HasPrefix(line, []byte(magic)) {
		if err != nil {
			return nil, errCorrupt(err)
		}
		return bytes.Clone(line), nil
	}

	if bytes.HasPrefix(line, []byte(ageMagic)) {
		return nil, overlay.Errorf(overlay.Invalid, "file is encrypted with age but is not a heddle backup")
	}
	lacksNewline := err == io.EOF || err == bufio.ErrBufferFull
	if err != nil && !lacksNewline {
		return nil, err
	}
	return nil, overlay.Errorf(overlay.Invalid, "file is not a heddle backup")
}

// parseHeader decodes a header, and checks that this build can read the backup.
func parseHeader(text []byte) (Header, error) {
	// The version comes first, because another one may have different fields.
	var version struct{ V int }
	if err := json.Unmarshal(text, &version); err != nil {
		return Header{}, errCorrupt(err)
	}
	if err := overlay.CheckVersion("backup", version.V); err != nil {
		return Header{}, err
	}

	var header Header
	if err := json.Unmarshal(text, &header); err != nil {
		return Header{}, errCorrupt(err)
	}
	if header.Level > state.Level {
		return Header{}, overlay.Errorf(overlay.Unread,
			"backup has feature level %d, but this build supports 1 to %d; use heddle %s or newer",
			header.Level, state.Level, header.Heddle)
	}
	return header, nil
}

func errCorrupt(err error) error {
	return overlay.Errorf(overlay.Invalid, "backup is corrupt or truncated (%w); use another backup", err)
}

// Snapshot reads the rest of the file and checks that it holds a valid state.
func (f *File) Snapshot(keys ...age.Identity) ([]byte, *state.View, error) {
	compressed, err := f.decrypt(keys)
	if err != nil {
		return nil, nil, err
	}
	body, err := decompress(compressed)
	if err != nil {
		return nil, nil, errCorrupt(err)
	}

	snapshot, intact := bytes.CutPrefix(body, f.headerLine)
	if !intact {
		return nil, nil, errCorrupt(errors.New("header was modified"))
	}
	view, err := loadSnapshot(snapshot)
	if err != nil {
		return nil, nil, errCorrupt(err)
	}
	return snapshot, view, nil
}

// decrypt returns a reader for the compressed body.
func (f *File) decrypt(keys []age.Identity) (io.Reader, error) {
	if f.Lock == Open {
		return f.body, nil
	}

	r, err := age.Decrypt(f.body, keys...)
	if _, mismatch := errors.AsType[*age.NoIdentityMatchError](err); mismatch {
		if f.Lock == Passphrase {
			return nil, overlay.Errorf(overlay.Denied, "incorrect passphrase")
		}
		return nil, overlay.Errorf(overlay.Denied, "backup was encrypted for other keys")
	}
	if err != nil {
		return nil, errCorrupt(err)
	}
	return r, nil
}

func decompress(r io.Reader) ([]byte, error) {
	decompressed, err := gzip.NewReader(r)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(decompressed)
}
