// Package tomlfile decodes TOML at a cost that is linear in the size of the file. Use it for every TOML
// file.
//
// The TOML library copies a key's full name several times for each key below it, so a small file
// with long or deeply nested names can exhaust memory. Decode refuses such files first.
package tomlfile

import (
	"fmt"

	"github.com/BurntSushi/toml"
)

// Limits of a document. A key's full name includes the names of the tables that contain it.
const (
	MaxKeyLength = 128     // of a full name, in bytes as written
	MaxDepth     = 8       // parts of a full name, and open brackets
	MaxKeys      = 100_000 // each part of a name counts, as does each inline table and nested list
	MaxList      = 100_000 // values of one list; the callers have lower limits, with better messages
	MaxValues    = 1 << 20 // keys and values of lists, in all documents of a Decoder
)

// LimitError reports that a document exceeds a limit.
type LimitError struct {
	Line    int
	Message string
}

func (e *LimitError) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Message) }

// Decode is like toml.Decode, but returns a *LimitError if text exceeds a limit. The caller limits
// the size of text.
func Decode(text string, v any) (toml.MetaData, error) {
	return new(Decoder).Decode(text, v)
}

// Decoder decodes documents that count against MaxValues together.
type Decoder struct{ values int }

// Decode is like the function Decode.
func (d *Decoder) Decode(text string, v any) (toml.MetaData, error) {
	if err := d.checkLimits(text); err != nil {
		return toml.MetaData{}, err
	}
	return toml.Decode(text, v)
}
