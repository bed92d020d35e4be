// Package legacytext keeps the original wording of errors that are part of the replicated state.
//
// Below feature level 7, the text of a rejected command's error is hashed into the first history
// digest, so every build must record the same text (see package cluster/state). Everywhere else,
// users see the current wording.
package legacytext

import (
	"errors"
	"fmt"
	"strings"
)

// annotation is a link in an error chain that records both wordings of the error that wraps it.
type annotation struct {
	current, original string
	cause             error
}

func (a *annotation) Error() string { return a.current }
func (a *annotation) Unwrap() error { return a.cause }

// Annotate returns the cause to store in an error that was made from format and args. If the format
// has an original wording, the result wraps cause and records that wording. Otherwise it is cause.
func Annotate(cause error, format string, args ...any) error {
	original, ok := formats[format]
	if !ok {
		return cause
	}
	return &annotation{
		current:  fmt.Errorf(format, args...).Error(),
		original: fmt.Errorf(original, args...).Error(),
		cause:    cause,
	}
}

// Of returns the message of err in its original wording, including the errors that it wraps.
func Of(err error) string {
	text := err.Error()
	for ; err != nil; err = errors.Unwrap(err) {
		if a, ok := err.(*annotation); ok {
			text = strings.Replace(text, a.current, a.original, 1)
		}
	}
	return text
}
