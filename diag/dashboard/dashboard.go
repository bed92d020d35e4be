// Package dashboard serves a read-only web page with a live service map of the cluster, a view by
// host, and the cluster's problems and events.
package dashboard

import (
	"context"
	"embed"
	"encoding/json"
	"io/fs"
	"net/http"
	"time"

	"github.com/heddle-net/heddle/diag/problems"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/terms"
	"github.com/heddle-net/heddle/overlay/traffic"
)

//go:embed page
var embedded embed.FS

// Source provides the dashboard's data, normally from a node's daemon.
type Source interface {
	// Snapshot returns the current state of the cluster within 5 s.
	Snapshot(context.Context) (Snapshot, error)
	// Doctor runs `heddle doctor` on a node.
	Doctor(context.Context, overlay.NodeID) (overlay.Diagnosis, error)
}

// Snapshot is the state of the cluster at one moment.
type Snapshot struct {
	At        time.Time
	Node      string // the name of the reporting node
	Role      overlay.Role
	Missing   string // a warning about missing or stale data, or ""
	Nodes     []overlay.NodeRow
	Paths     map[overlay.NodeID]overlay.PeerPath // from the reporting node
	Problems  []problems.Entry                    // the worst first
	Unchecked []string                            // the nodes whose problems may be missing
	Networks  []overlay.NetworkRow
	Services  []overlay.ServiceRow
	Endpoints []overlay.Endpoint
	Traffic   []traffic.Reading // one for each node that responded
	Events    []event.Event     // recent events, oldest first
	Flows     []flows.Flow      // recent flows in the networks that have a policy
	Denials   []flows.Flow      // recent flows that no rule of a policy allows
}

// NewHandler returns a handler that serves the dashboard to authenticated browsers.
func NewHandler(source Source, auth *Authenticator) http.Handler {
	page, err := fs.Sub(embedded, "page")
	if err != nil {
		panic(err) // the directory is embedded
	}

	mux := http.NewServeMux()
	mux.Handle("GET /", http.FileServerFS(page))
	mux.Handle("GET /live", &live{cache: snapshotCache{source: source}})
	mux.Handle("GET /doctor/{node}", doctorHandler(source))
	return auth.protect(mux)
}

const doctorTimeout = 15 * time.Second

// doctorHandler responds with a node's diagnosis, in standard terms.
func doctorHandler(source Source) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), doctorTimeout)
		defer cancel()
		d, err := source.Doctor(ctx, overlay.NodeID(r.PathValue("node")))
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}

		for i, f := range d.Findings {
			d.Findings[i].Name = terms.Check.Text(f.Name)
			d.Findings[i].Found = terms.Found(f.Found)
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(d)
	}
}
