package main

import (
	"fmt"
	"io"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// printable returns text on one line with control characters escaped. Much output comes from other
// nodes, and control characters could move the cursor or hide other text.
func printable(text string) string {
	var b strings.Builder
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		isInvalid := r == utf8.RuneError && size == 1
		switch {
		case r == '\n':
			b.WriteString("; ")
		case strconv.IsGraphic(r) && !isInvalid:
			b.WriteRune(r)
		default:
			quoted := strconv.Quote(text[:size])
			b.WriteString(quoted[1 : len(quoted)-1])
		}
		text = text[size:]
	}
	return b.String()
}

// printableJSON escapes the control characters that encoding/json leaves in strings. The values stay the same.
func printableJSON(encoded string) []byte {
	out := make([]byte, 0, len(encoded))
	for _, r := range encoded {
		if r == '\n' || strconv.IsGraphic(r) {
			out = utf8.AppendRune(out, r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			out = fmt.Appendf(out, `\u%04x`, unit)
		}
	}
	return out
}

// printables wraps the strings, Stringers and errors in args so that they are formatted with
// printable.
func printables(args []any) []any {
	out := make([]any, len(args))
	for i, a := range args {
		_, isStringer := a.(fmt.Stringer)
		_, isError := a.(error)
		if isStringer || isError || reflect.ValueOf(a).Kind() == reflect.String {
			a = escaped{a}
		}
		out[i] = a
	}
	return out
}

// escaped is a fmt.Formatter that applies printable to its value.
type escaped struct{ v any }

func (s escaped) Format(f fmt.State, verb rune) {
	_, _ = io.WriteString(f, printable(fmt.Sprintf(fmt.FormatString(f, verb), s.v)))
}
