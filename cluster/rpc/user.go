package rpc

import (
	"context"
	"net/http"

	"github.com/heddle-net/heddle/internal/localuser"
)

// headerUser names the local user behind a request, as the caller's node reports it. It is used only
// for the audit trail, never for authorization.
const headerUser = "X-Heddle-User"

// sendUser adds the user in the request's context, if any, to a request that may change the state.
func sendUser(req *http.Request) {
	if req.Method != http.MethodGet {
		setUser(req, localuser.Of(req.Context()).Encode())
	}
}

// forwardUser copies the user from one request to another.
func forwardUser(to, from *http.Request) { setUser(to, from.Header.Get(headerUser)) }

func setUser(req *http.Request, user string) {
	if user != "" {
		req.Header.Set(headerUser, user)
	}
}

// withUser returns a context that carries the user that a request names.
func withUser(ctx context.Context, r *http.Request) context.Context {
	user := r.Header.Get(headerUser)
	return localuser.With(ctx, func() localuser.User { return localuser.Decode(user) })
}
