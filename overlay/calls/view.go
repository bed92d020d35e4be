package calls

import (
	"context"
	"maps"
	"net/url"

	"github.com/heddle-net/heddle/overlay"
)

// View selects the scope and consistency of a read. It is sent in the query string.
type View struct {
	Stale bool // any manager may respond from its local state
	Own   bool // only node-local networks and their endpoints
	Local bool // only endpoints on this node

	unknown error // see Unknown
}

type viewKey struct{}

// WithView returns a context whose reads use the view v.
func WithView(ctx context.Context, v View) context.Context {
	return context.WithValue(ctx, viewKey{}, v)
}

// ViewOf returns the view set by WithView, or the zero View, which is a full and current read.
func ViewOf(ctx context.Context) View {
	v, _ := ctx.Value(viewKey{}).(View)
	return v
}

// Unknown returns an error if the request being served has fields that this build does not know.
// Handlers that must not ignore such fields call it.
func Unknown(ctx context.Context) error { return ViewOf(ctx).unknown }

func parseView(to To) View {
	nodeScope := to.Query.Get("scope") == overlay.ScopeNode
	return View{Stale: to.Flag("stale"), Own: nodeScope, Local: to.Query.Get("local") != ""}
}

// addTo returns a copy of q with the view's parameters added.
func (v View) addTo(q url.Values) url.Values {
	query := url.Values{}
	if v.Stale {
		query.Set("stale", "1")
	}
	if v.Own {
		query.Set("scope", overlay.ScopeNode)
	}
	if v.Local {
		query.Set("local", "1")
	}
	maps.Copy(query, q)
	return query
}
