package local

import (
	"net/http"
	"slices"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// NewHandler returns a handler that serves the daemon's API from n.
func NewHandler(n Node) http.Handler {
	mux := http.NewServeMux()
	for _, call := range slices.Concat(Of(n), calls.Of(n.Cluster())) {
		mux.HandleFunc(call.Pattern(), func(w http.ResponseWriter, r *http.Request) { serve(w, r, call) })
	}
	serveLevels(mux)
	mux.HandleFunc("/", serveUnknown)
	return httpjson.Interim(mux)
}

func serve(w http.ResponseWriter, r *http.Request, call calls.Served) {
	limit := int64(httpjson.MaxBody)
	if call.Long {
		limit = httpjson.MaxState
	}
	body, err := httpjson.BodyWithin(limit, w, r)
	if err != nil {
		httpjson.Write(w, nil, err)
		return
	}

	// An error together with run reports unknown fields. For a cluster-wide call, the backend decides
	// whether they matter.
	run, err := call.Read(r, body)
	backendDecides := run != nil && call.Who != calls.User
	if err != nil && !backendDecides {
		httpjson.Write(w, nil, err)
		return
	}

	if call.Stream {
		httpjson.Stream(w, r, run)
		return
	}
	result, err := run(httpjson.WithWarnings(r.Context(), w))
	httpjson.Write(w, result, err)
}

func serveUnknown(w http.ResponseWriter, r *http.Request) {
	err := overlay.CodeUnknownRoute.Errorf(overlay.NotFound,
		"unknown API endpoint %s %s; check that the client and the daemon are the same version", r.Method, r.URL.Path)
	httpjson.Write(w, nil, err)
}
