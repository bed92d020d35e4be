package local

import (
	"net/http"
	"slices"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// NewHandler returns a handler that serves the daemon's API from n.
func NewHandler(n Node) http.Handler {
	m := http.NewServeMux()
	for _, c := range slices.Concat(Of(n), calls.Of(n.Cluster())) {
		m.HandleFunc(c.Pattern(), func(w http.ResponseWriter, r *http.Request) { serve(w, r, c) })
	}
	m.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		httpjson.Write(w, nil, overlay.Errorf(overlay.NotFound, "unknown API endpoint %s %s; check that the client and the daemon are the same version", r.Method, r.URL.Path))
	})
	return httpjson.Interim(m)
}

func serve(w http.ResponseWriter, r *http.Request, c calls.Served) {
	limit := int64(httpjson.MaxBody)
	if c.Long {
		limit = httpjson.MaxState
	}
	body, err := httpjson.BodyWithin(limit, w, r)
	if err != nil {
		httpjson.Write(w, nil, err)
		return
	}
	run, err := c.Read(r, body)
	if run != nil && c.Who != calls.User { // the backend decides whether unknown fields matter
		err = nil
	}
	switch {
	case err != nil:
		httpjson.Write(w, nil, err)
	case c.Stream:
		httpjson.Stream(w, r, run)
	default:
		v, err := run(r.Context())
		httpjson.Write(w, v, err)
	}
}
