package docker

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httputil"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// swarmHeader marks requests that came through Forwarder.
const swarmHeader = "Heddle-Swarm"

type swarmKey struct{}

// IsSwarmRequest reports whether a request concerns a Docker Swarm network. Such requests come from
// Forwarder instead of directly from the engine.
func IsSwarmRequest(ctx context.Context) bool { return ctx.Value(swarmKey{}) == true }

// Forwarder returns a handler that proxies the engine's requests to the Driver at socket, because
// Swarm accepts only managed plugins. It answers the requests that the engine makes only once, at
// startup, even if the daemon is down.
func Forwarder(socket string) http.Handler {
	mux := http.NewServeMux()
	handleStatic(mux)
	mux.Handle("/", &httputil.ReverseProxy{
		// Keep-alives are disabled so that no connection outlives a daemon restart.
		Transport: &http.Transport{DialContext: httpjson.Unix(socket), DisableKeepAlives: true},
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = "http"
			r.Out.URL.Host = "heddle"
			r.Out.Host = ""
			r.Out.Header.Set(swarmHeader, "1")
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) {
			const message = "cannot connect to the heddle daemon at " + DefaultSocket +
				"; start it with `systemctl start heddle`"
			w.WriteHeader(http.StatusInternalServerError)
			_ = json.NewEncoder(w).Encode(map[string]string{"Err": message})
		},
	})
	return mux
}

// errCreatedBySwarm rejects a Swarm network that does not refer to an existing heddle network.
var errCreatedBySwarm = overlay.Errorf(overlay.Unsupported,
	"Swarm cannot create heddle networks; run `heddle swarm install --network NAME` on each host and use NAME-swarm as an external network, or use `heddle service create` instead of Swarm")
