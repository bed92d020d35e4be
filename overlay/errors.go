package overlay

import (
	"errors"
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/internal/legacytext"
)

// Kind classifies errors by what the caller can do about them. It is sent in API responses, so the
// values are part of the wire format.
type Kind string

const (
	Invalid  Kind = "invalid"   // the request is malformed; a retry cannot succeed
	NotFound Kind = "not-found" // the object does not exist
	Exists   Kind = "exists"    // the name or address is already taken
	InUse    Kind = "in-use"    // the object is still used by others
	// Denied means that the caller lacks permission, or that a token, key or signature is invalid.
	Denied      Kind = "denied"
	Exhausted   Kind = "exhausted"   // no address, VNI or lease is left
	Unavailable Kind = "unavailable" // a required node is unreachable; a retry may succeed
	NotMember   Kind = "not-member"  // this node is not in a cluster
	Unsupported Kind = "unsupported" // the kernel or heddle version lacks a feature
	// Unread means that data is in a format version that this build cannot read. An upgrade fixes it.
	Unread   Kind = "unread"
	Internal Kind = "internal" // a bug, or a disk or kernel failure
	// Conflict means that the condition of a [Transaction] no longer holds. Read the definitions again.
	Conflict Kind = "conflict"
)

// Error is a user-facing error. Its message is one line that names the failure, the object and the
// remedy.
type Error struct {
	Kind Kind   `json:"kind"`
	Msg  string `json:"error"`
	Err  error  `json:"-"` // the cause, for errors.Is; never sent to another node

	Code ErrorCode `json:"code,omitempty"` // set for the few errors that programs must tell apart
}

func (e *Error) Error() string { return e.Msg }
func (e *Error) Unwrap() error { return e.Err }

// Errorf returns an [Error] of kind k. A %w in the format preserves the cause.
func Errorf(k Kind, format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	cause := legacytext.Annotate(errors.Unwrap(err), format, args...)
	return &Error{Kind: k, Msg: err.Error(), Err: cause}
}

// KindOf returns the kind of the first [Error] in err's chain, or Internal if there is none.
func KindOf(err error) Kind {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Kind
	}
	return Internal
}

// Several joins names for use in a message, truncating a long list.
func Several(names []string) string {
	const maxNames = 6
	if len(names) > maxNames {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
	}
	return strings.Join(names, ", ")
}
