package docker

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httputil"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// swarmHeader marks the requests that Forwarder has passed on.
const swarmHeader = "Heddle-Swarm"

type swarmKey struct{}

// BySwarm says whether a request is about a network of Docker Swarm. Its caller is the Forwarder
// then, not the engine.
func BySwarm(ctx context.Context) bool { return ctx.Value(swarmKey{}) == true }

// Forwarder passes an engine's requests on to the Driver at a socket: Swarm takes only drivers that
// the engine runs itself. What the engine asks just once, at its start, is answered also while the
// daemon is away.
func Forwarder(socket string) http.Handler {
	m := http.NewServeMux()
	greet(m)
	m.Handle("/", &httputil.ReverseProxy{
		// no connection outlives a daemon
		Transport: &http.Transport{DialContext: httpjson.Unix(socket), DisableKeepAlives: true},
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host, r.Out.Host = "http", "heddle", ""
			r.Out.Header.Set(swarmHeader, "1")
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) {
			w.WriteHeader(http.StatusInternalServerError)
			_ = json.NewEncoder(w).Encode(map[string]string{"Err": "no heddle daemon answers on " +
				DefaultSocket + "; start it with `systemctl start heddle`"})
		},
	})
	return m
}

// errMadeBySwarm refuses a network that a swarm makes without saying which of heddle's it is.
var errMadeBySwarm = overlay.Errorf(overlay.Unsupported, "a swarm can't make a network of heddle's; type `heddle swarm install --network NAME` on each host and use NAME-swarm as an external network, or do without Swarm by `heddle service create`")
