package httpjson

import (
	"context"
	"net/http"
	"strings"
	"unicode"
)

// WarningHeader carries one warning about a request whose response body has no place for it.
const WarningHeader = "Heddle-Warning"

// NoteHeader is like WarningHeader, for advice that needs no action in most cases.
const NoteHeader = "Heddle-Note"

type warningsKey struct{}

// WithWarnings returns a context in which Warn adds to the header of w.
func WithWarnings(ctx context.Context, w http.ResponseWriter) context.Context {
	return context.WithValue(ctx, warningsKey{}, w.Header())
}

// Warn adds warnings to the response set by WithWarnings, if any. It is not safe for concurrent use.
func Warn(ctx context.Context, warnings []string) { addLines(ctx, WarningHeader, warnings) }

// Note is like Warn, for notes.
func Note(ctx context.Context, notes []string) { addLines(ctx, NoteHeader, notes) }

func addLines(ctx context.Context, name string, lines []string) {
	header, ok := ctx.Value(warningsKey{}).(http.Header)
	if !ok {
		return
	}
	for _, line := range lines {
		// Clients reject a response with a control character in its header.
		header.Add(name, strings.Join(strings.FieldsFunc(line, unicode.IsControl), " "))
	}
}
