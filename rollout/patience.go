package rollout

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// restartPatience is how long heddle or Docker may be away once containers are being changed. To give up
// would leave a service down, because an undo needs them too.
const restartPatience = 2 * time.Minute

// outlastRestarts makes the host's clients wait for their daemons. All of a rollout's requests to heddle can be
// repeated. With Docker, only a failed connection is.
func (h *host) outlastRestarts() {
	heddle, docker := &absence{host: h, daemon: "heddle"}, &absence{host: h, daemon: "Docker"}

	send := h.heddle.Send
	h.heddle.Send = func(ctx context.Context, method, target string, body []byte) (*http.Response, error) {
		for began := time.Now(); ; {
			resp, err := send(ctx, method, target, body)
			isStopping := err == nil && resp.StatusCode == http.StatusServiceUnavailable
			if !heddle.awaits(ctx, began, err != nil || isStopping) {
				return resp, err
			}
			if isStopping {
				resp.Body.Close()
			}
		}
	}

	h.docker.client.Transport = &http.Transport{DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
		for began := time.Now(); ; {
			if conn, err := h.conn.DialDocker(ctx, network, address); !docker.awaits(ctx, began, err != nil) {
				return conn, err
			}
		}
	}}
}

// absence tracks how long one of a host's daemons has been away.
type absence struct {
	host   *host
	daemon string
	since  atomic.Pointer[time.Time]
}

// awaits records the result of a request that was first made at began. It pauses and reports true if that is to be repeated.
func (a *absence) awaits(ctx context.Context, began time.Time, hasFailed bool) bool {
	if !hasFailed {
		a.since.Store(nil)
	}
	if !hasFailed || !a.host.isDeploying.Load() || pause(ctx) != nil || a.host.conn.IsClosed() {
		return false
	}

	if a.since.CompareAndSwap(nil, new(time.Now())) {
		a.host.say("waiting for %s to respond", a.daemon)
	}
	since := cmp.Or(a.since.Load(), &began) // another request may have succeeded
	return max(time.Since(*since), time.Since(began)) < restartPatience
}
