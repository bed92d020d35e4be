// Package dashboard is a page that shows the cluster as people draw it: nodes with their workloads,
// networks, services, who talks to whom, and what is broken. It reads, and changes nothing.
package dashboard

import (
	"context"
	"embed"
	"encoding/json"
	"io/fs"
	"net/http"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/event"
	"github.com/heddle-net/heddle/overlay/traffic"
)

//go:embed page
var embedded embed.FS

// Source is where the page's content comes from: a node's daemon.
type Source interface {
	// Picture is the cluster now. It does not take longer than 5 s, and says what is missing.
	Picture(context.Context) (Picture, error)
	// Doctor says what is wrong on a node.
	Doctor(context.Context, overlay.NodeID) (overlay.Diagnosis, error)
}

// Picture is the cluster at one moment.
type Picture struct {
	Node      string // the name of who tells it
	Role      overlay.Role
	Missing   string // what could not be asked for, and why; "" where all could
	Nodes     []overlay.NodeRow
	Networks  []overlay.NetworkRow
	Services  []overlay.ServiceRow
	Endpoints []overlay.Endpoint
	Traffic   []traffic.Reading // of each node that answered
	Events    []event.Event     // the last ones, the oldest first
}

// NewHandler serves the page to those whom the door lets in.
func NewHandler(s Source, d *Door) http.Handler {
	page, err := fs.Sub(embedded, "page")
	if err != nil {
		panic(err) // it is in the program
	}
	m := http.NewServeMux()
	m.Handle("GET /", http.FileServerFS(page))
	m.Handle("GET /live", &live{now: latest{source: s}})
	m.HandleFunc("GET /doctor/{node}", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 15*time.Second)
		defer cancel()
		d, err := s.Doctor(ctx, overlay.NodeID(r.PathValue("node")))
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(d)
	})
	return d.guard(m)
}
