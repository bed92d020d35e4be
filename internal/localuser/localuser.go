// Package localuser carries the identity of the user who made a request, from the daemon's socket to
// the manager that records the change in an audit event.
package localuser

import (
	"context"
	"net/url"
	"strings"
	"unicode"
)

// User is an account on the node where a request was made. Names are numeric IDs if the account
// has none. The zero value means that the daemon acted on its own.
type User struct {
	Name string `json:"user,omitempty"`
	// Login is the account that the process logged in with, if it then became Name, as with sudo.
	Login string `json:"login,omitempty"`
}

type userKey struct{}

// With returns a context that carries a user. lookup runs only if the user is needed, because it
// may read files.
func With(ctx context.Context, lookup func() User) context.Context {
	return context.WithValue(ctx, userKey{}, lookup)
}

// Of returns the user in ctx, or the zero User.
func Of(ctx context.Context) User {
	if lookup, ok := ctx.Value(userKey{}).(func() User); ok {
		return lookup()
	}
	return User{}
}

// Encode returns the user as the value of an HTTP header, which is empty for the zero User.
func (u User) Encode() string {
	return strings.TrimSpace(url.QueryEscape(u.Name) + " " + url.QueryEscape(u.Login))
}

// maxName is the maximum length of a name in bytes, as in LOGIN_NAME_MAX.
const maxName = 256

// Decode is the inverse of Encode. The text comes from another node, so names are truncated, and
// characters that could imitate further attributes of an event are replaced.
func Decode(text string) User {
	name, login, _ := strings.Cut(text, " ")
	return User{Name: decodeName(name), Login: decodeName(login)}
}

// decodeName unescapes, truncates and sanitizes a name.
func decodeName(name string) string {
	if unescaped, err := url.QueryUnescape(name); err == nil {
		name = unescaped
	}
	name = name[:min(len(name), maxName)]

	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) || strings.ContainsRune(",=()", r) || r == unicode.ReplacementChar {
			return '?'
		}
		return r
	}, name)
}
