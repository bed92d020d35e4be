package rpc

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// leaderWait is how long a manager retries while there is no leader. It is shorter than
// RequestTimeout, so that the client can try another manager.
const leaderWait = 2500 * time.Millisecond

const bodyReadTimeout = 10 * time.Second // for a request's body to arrive

// call is a request with its body and caller.
type call struct {
	*http.Request
	body   []byte
	caller Caller
}

// HandlerConfig configures a Handler.
type HandlerConfig struct {
	Credentials *pki.Credentials
	Hello       overlay.Hello
	LocalNode   NodeBackend
	Backend     Backend // nil on a worker
	// Address returns a manager's address, for forwarding. It is unused without Backend.
	Address func(overlay.NodeID) (netip.AddrPort, bool)
	Dial    Dialer  // likewise; may be nil
	Latency Latency // optional
}

// Handler serves members and, on heddle-join/1, joining nodes.
type Handler struct {
	HandlerConfig
	mux             http.ServeMux
	leaderTransport *http.Transport
	inFlight        keyedMutex
	usersChanges    map[string]bool // patterns of the routes whose replies are kept
	replies         recentReplies
	streams         streams
	endOnce         sync.Once
	streamsEnded    chan struct{} // closed to end streams
}

// errNoManager is a worker's response to a request that it has no route for.
var errNoManager = overlay.CodeNotManager.Errorf(overlay.Unavailable, "this node is no manager")

// NewHandler returns the handler for a manager or a worker. Close it after its server has stopped.
func NewHandler(c HandlerConfig) *Handler {
	h := &Handler{HandlerConfig: c, streamsEnded: make(chan struct{})}
	h.addNodeRoutes()
	h.addInspectionRoutes()
	if c.Backend == nil {
		h.mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
			httpjson.Write(w, nil, errNoManager)
		})
		return h
	}

	h.leaderTransport = newTransport(c.Credentials.ForManager, c.Address, &h.Dial, h.Latency.dialTime)
	h.addManagerRoutes()
	return h
}

// addNodeRoutes registers the routes that this node serves by itself, without a leader.
func (h *Handler) addNodeRoutes() {
	h.mux.HandleFunc("GET "+pathRemoval, h.serveRemoval)
	h.mux.HandleFunc("GET "+pathHasLeader, h.serveHasLeader)

	routes := []calls.Served{hello.By(h)}
	if h.LocalNode != nil {
		routes = append(routes, nodeRoutes(h.LocalNode)...)
	}
	if cache, ok := h.LocalNode.(StateCache); ok {
		routes = append(routes, cachedState.By(cache))
	}
	if witness, ok := h.LocalNode.(Witness); ok {
		routes = append(routes, sightings.By(witness))
	}
	if confirmer, ok := h.LocalNode.(Confirmer); ok && h.Backend != nil {
		routes = append(routes, confirm.By(confirmer))
	}
	if voter, ok := h.Backend.(Voter); ok {
		routes = append(routes, vote.By(voter))
	}

	for _, route := range routes {
		h.handle(route, h.serveLocal)
	}
}

// addInspectionRoutes registers the read-only routes, whose work is limited to gatherTimeout.
func (h *Handler) addInspectionRoutes() {
	var routes []calls.Served
	if node, ok := h.LocalNode.(Inspector); ok {
		routes = inspectionRoutes(node)
	}
	if node, ok := h.LocalNode.(Journals); ok {
		routes = append(routes, journalRoutes(node)...)
	}

	for _, route := range routes {
		h.handle(route, h.serveInspection)
	}
}

// addManagerRoutes registers the routes that only a manager serves.
func (h *Handler) addManagerRoutes() {
	h.mux.HandleFunc("GET "+pathWatch, h.watch)
	for _, route := range managerRoutes(h.Backend) {
		h.handle(route, h.serveManager)
	}

	h.usersChanges = map[string]bool{}
	for _, route := range calls.Of(h.Backend) {
		h.usersChanges[route.Pattern()] = route.Where == calls.Leader
	}

	h.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		httpjson.Write(w, nil, overlay.Errorf(overlay.NotFound,
			"the managers do not support %s %s", r.Method, r.URL.Path))
	})
}

// Close closes the connections to other managers.
func (h *Handler) Close() {
	if h.leaderTransport != nil {
		h.leaderTransport.CloseIdleConnections()
	}
}

func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Greet compares this header with the caller's Credentials.Now, so it must use the same clock.
	w.Header().Set("Date", h.Credentials.Now().UTC().Format(http.TimeFormat))
	h.mux.ServeHTTP(w, r)
}

// handle registers serve for a route, restricted to authorized callers.
func (h *Handler) handle(
	route calls.Served, serve func(http.ResponseWriter, *http.Request, calls.Served, Caller),
) {
	authorized := h.authorize(route.Who, func(w http.ResponseWriter, r *http.Request, caller Caller) {
		serve(w, r, route, caller)
	})
	h.mux.HandleFunc(route.Pattern(), authorized)
}

// watch streams the cluster state to a member. A removed node is sent only its own removal.
func (h *Handler) watch(w http.ResponseWriter, r *http.Request) {
	if p := peerOf(r); p.authenticated {
		if state := h.Backend.StateFor(p.Node); state != nil && state.Removed(p.Node) {
			writeRemoval(w, state, p.Node)
			return
		}
	}

	authorized := h.authorize(calls.Member, func(w http.ResponseWriter, r *http.Request, caller Caller) {
		watch(w, r, h.Backend, caller.Node, h.Hello, &h.streams, h.streamsEnded)
	})
	authorized(w, r)
}

// writeRemoval responds with a watch stream that consists of one node's removal.
func writeRemoval(w http.ResponseWriter, state *overlay.ClusterState, node overlay.NodeID) {
	w.Header().Set("Content-Type", "application/x-ndjson")
	removals := map[overlay.NodeID]overlay.Signed{node: state.Removals[node]}
	delta := overlay.Delta{V: 1, Revision: state.Revision, Removals: removals}
	_ = json.NewEncoder(w).Encode(watchLine{Delta: &delta})
}

// serveLocal serves a request on this node, whatever its role.
func (h *Handler) serveLocal(w http.ResponseWriter, r *http.Request, route calls.Served, caller Caller) {
	body, err := h.readBody(w, r, route)
	if err != nil {
		httpjson.Write(w, nil, err)
		return
	}
	reply, err := invoke(r.Context(), route, call{Request: r, body: body, caller: caller})
	httpjson.Write(w, reply, err)
}

// serveInspection is like serveLocal, but within gatherTimeout.
func (h *Handler) serveInspection(w http.ResponseWriter, r *http.Request, route calls.Served, caller Caller) {
	ctx, cancel := context.WithTimeout(r.Context(), h.Latency.Extend(gatherTimeout(calls.To{Query: r.URL.Query()}), NodeTrips))
	defer cancel()
	h.serveLocal(w, r.WithContext(ctx), route, caller)
}

// serveManager serves a request to the managers, within leaderWait.
func (h *Handler) serveManager(w http.ResponseWriter, r *http.Request, route calls.Served, caller Caller) {
	body, err := h.readBody(w, r, route)
	if err != nil {
		httpjson.Write(w, nil, err)
		return
	}
	if route.Path == join.Path && !isForwarded(r) {
		if reply, err := h.dialBackJoiner(r, body); err != nil || len(reply.Blocked) > 0 {
			httpjson.Write(w, reply, err)
			return
		}
	}

	timeout := h.Latency.Extend(leaderWait, leaderTrips) + extraTime(route.Path, body)
	ctx, cancel := context.WithTimeout(WithRequest(r.Context(), requestID(caller, r)), timeout)
	defer cancel()
	h.serveOrForward(ctx, w, route, call{Request: r, body: body, caller: caller})
}

// serveOrForward serves a request here or forwards it to the leader, retrying while it may still
// succeed. All attempts share one request ID.
func (h *Handler) serveOrForward(ctx context.Context, w http.ResponseWriter, route calls.Served, c call) {
	forwarded := isForwarded(c.Request)
	var lastErr error
	for {
		leaderChanged := h.Backend.LeaderChanged()
		leader, isLeader := h.Backend.Leader()
		switch {
		case isLeader || route.Where == calls.Here || route.Stale(c.Request):
			reply, err := h.run(ctx, route, c)
			if err == nil || overlay.KindOf(err) != overlay.Unavailable {
				w.Header().Set(headerRevision, strconv.FormatUint(h.Backend.Revision(), 10))
				httpjson.Write(w, reply, err)
				return
			}
			lastErr = err
		case leader != "" && !forwarded && leader != h.Credentials.Identity().Node:
			resp, err := h.forward(ctx, leader, c)
			if err == nil {
				copyResponse(w, resp)
				return
			}
			lastErr = err
		}

		if forwarded && leader != "" && !isLeader { // the forwarding manager looks for the leader again
			httpjson.Write(w, nil, overlay.Errorf(overlay.Unavailable, "this manager is not the leader"))
			return
		}

		select {
		case <-leaderChanged:
		case <-time.After(minRetryDelay):
		case <-ctx.Done():
			if route.Where != calls.Here {
				lastErr = errNoLeader(route, lastErr)
			}
			httpjson.Write(w, nil, lastErr)
			return
		}
	}
}

// dialBackJoiner dials a joining node back.
func (h *Handler) dialBackJoiner(r *http.Request, body []byte) (JoinReply, error) {
	var req JoinRequest
	if err := httpjson.Read(body, &req); err != nil {
		return JoinReply{}, err
	}
	return h.Backend.DialBack(r.Context(), req, remoteAddr(r))
}

// readBody returns a request's whole body.
func (h *Handler) readBody(w http.ResponseWriter, r *http.Request, route calls.Served) ([]byte, error) {
	controller := http.NewResponseController(w)
	_ = controller.SetReadDeadline(time.Now().Add(bodyReadTimeout))
	defer func() { _ = controller.SetReadDeadline(time.Time{}) }()

	if route.Long {
		return httpjson.BodyWithin(httpjson.MaxState, w, r)
	}
	return httpjson.Body(w, r)
}

// requestID returns the ID by which retries of a request are recognized, or "" if it has none.
func requestID(caller Caller, r *http.Request) string {
	id := r.Header.Get(headerRequest)
	if id == "" || len(id) > maxRequestID {
		return ""
	}
	return caller.Node.Short() + " " + id // prefixed so that callers' IDs cannot collide
}

// errNoLeader returns the error for a request that no leader served in time.
func errNoLeader(route calls.Served, lastErr error) error {
	hint := "try again"
	if route.Where == calls.Fresh {
		hint = "use --stale to show this node's cached copy"
	}
	if lastErr == nil {
		lastErr = errors.New("no leader is known")
	}
	return overlay.Errorf(overlay.Unavailable,
		"the managers have no quorum, or are electing a leader (%w); %s", lastErr, hint)
}

// run serves a request on this manager. Attempts of the same request are serialized, so that each
// sees the effects of the previous one.
func (h *Handler) run(ctx context.Context, route calls.Served, c call) (any, error) {
	unlock, err := h.inFlight.lock(ctx, RequestOf(ctx))
	if err != nil {
		return nil, err
	}
	defer unlock()

	isUsersChange := h.usersChanges[route.Pattern()]
	if reply, isRepeated := h.replies.find(RequestOf(ctx)); isUsersChange && isRepeated {
		return reply, nil
	}

	if route.Where == calls.Fresh && !route.Stale(c.Request) {
		if err := h.Backend.Verify(ctx); err != nil {
			return nil, err
		}
	}

	if err := failpoint.At("write/taken"); err != nil {
		return nil, err
	}
	reply, err := invoke(ctx, route, c)
	if err == nil {
		err = failpoint.At("write/answer")
	}
	if err == nil && isUsersChange {
		h.replies.add(RequestOf(ctx), reply)
	}
	return reply, err
}

// invoke decodes a request and calls its handler.
func invoke(ctx context.Context, route calls.Served, c call) (any, error) {
	run, err := route.Read(c.Request, c.body)
	if err != nil {
		return nil, err
	}
	return run(WithCaller(withUser(ctx, c.Request), c.caller))
}
