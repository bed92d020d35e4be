package rpc

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/failpoint"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// leaderWait is how long a manager retries while there is no leader. It is shorter than
// RequestTimeout, so that the client can try another manager.
const leaderWait = 2500 * time.Millisecond

const bodyReadTimeout = 10 * time.Second // for a request's body to arrive

// call is a request with its body and caller.
type call struct {
	*http.Request
	body []byte
	by   Caller
}

// HandlerConfig configures a Handler.
type HandlerConfig struct {
	Credentials *pki.Credentials
	Hello       overlay.Hello
	LocalNode   NodeBackend
	Backend     Backend // nil on a worker
	// Address returns a manager's address, for forwarding. It is unused without Backend.
	Address func(overlay.NodeID) (netip.AddrPort, bool)
}

// Handler serves members and, on heddle-join/1, joining nodes.
type Handler struct {
	HandlerConfig
	mux      http.ServeMux
	leader   *http.Transport
	inFlight keyedMutex
	streams  streams
	once     sync.Once
	done     chan struct{} // closed to end streams
}

// errNoManager is a worker's response to a request that it has no route for. Clients of all
// versions match its text, so it must not change.
var errNoManager = overlay.Errorf(overlay.Unavailable, "this node is no manager")

// NewHandler returns the handler for a manager or a worker. Close it after its server has stopped.
func NewHandler(c HandlerConfig) *Handler {
	h := &Handler{HandlerConfig: c, done: make(chan struct{})}
	nodeLocal := []calls.Served{hello.By(h)}
	if c.LocalNode != nil {
		nodeLocal = append(nodeLocal, nodeRoutes(c.LocalNode)...)
	}
	if w, ok := c.LocalNode.(StateCache); ok {
		nodeLocal = append(nodeLocal, cachedState.By(w))
	}
	if v, ok := c.Backend.(Voter); ok {
		nodeLocal = append(nodeLocal, vote.By(v))
	}
	h.mux.HandleFunc("GET "+pathRemoval, h.serveRemoval)
	h.mux.HandleFunc("GET "+pathLed, h.serveLed)
	for _, s := range nodeLocal {
		h.handle(s, func(w http.ResponseWriter, r *http.Request, by Caller) { h.serveLocal(w, r, s, by) })
	}
	var readable []calls.Served
	if node, ok := c.LocalNode.(Inspector); ok {
		readable = inspectionRoutes(node)
	}
	if node, ok := c.LocalNode.(Journals); ok {
		readable = append(readable, journalRoutes(node)...)
	}
	for _, s := range readable {
		h.handle(s, func(w http.ResponseWriter, r *http.Request, by Caller) {
			ctx, cancel := context.WithTimeout(r.Context(), gatherTimeout)
			defer cancel()
			h.serveLocal(w, r.WithContext(ctx), s, by)
		})
	}
	if c.Backend == nil {
		h.mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
			httpjson.Write(w, nil, errNoManager)
		})
		return h
	}
	h.leader = newTransport(c.Credentials.ForManager, c.Address)
	h.mux.HandleFunc("GET "+pathWatch, h.watch)
	for _, s := range managerRoutes(c.Backend) {
		h.handle(s, func(w http.ResponseWriter, r *http.Request, by Caller) {
			h.serveManager(w, r, s, by)
		})
	}
	h.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		httpjson.Write(w, nil, overlay.Errorf(overlay.NotFound,
			"the managers do not support %s %s", r.Method, r.URL.Path))
	})
	return h
}

// Close closes the connections to other managers.
func (h *Handler) Close() {
	if h.leader != nil {
		h.leader.CloseIdleConnections()
	}
}

func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// Greet compares this header with the caller's Credentials.Now, so it must use the same clock.
	w.Header().Set("Date", h.Credentials.Now().UTC().Format(http.TimeFormat))
	h.mux.ServeHTTP(w, r)
}

type peerKey struct{}

// peer is the other end of a request's connection.
type peer struct {
	pki.Subject
	known bool // false on heddle-join/1
}

// handle registers f for a route, restricted to authorized callers.
func (h *Handler) handle(s calls.Served, f func(http.ResponseWriter, *http.Request, Caller)) {
	h.mux.HandleFunc(s.Pattern(), h.authorize(s.Who, f))
}

// source returns the remote address of a request's connection.
func source(r *http.Request) netip.Addr {
	at, _ := netip.ParseAddrPort(r.RemoteAddr)
	return at.Addr().Unmap()
}

// authorize wraps f so that it runs only for callers that have the required role.
func (h *Handler) authorize(
	need calls.Who, f func(http.ResponseWriter, *http.Request, Caller),
) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		by, err := h.caller(r, need)
		by.From = source(r)
		if err != nil {
			httpjson.Write(w, nil, err)
			return
		}
		f(w, r, by)
	}
}

// isForwarded reports whether a manager forwarded the request. Older versions send an empty header
// for joining nodes.
func isForwarded(r *http.Request) bool { return len(r.Header.Values(headerFor)) > 0 }

func (h *Handler) caller(r *http.Request, need calls.Who) (Caller, error) {
	p, _ := r.Context().Value(peerKey{}).(peer)
	if !p.known {
		if need == calls.Joiner {
			return Caller{}, nil
		}
		return Caller{}, overlay.Errorf(overlay.Denied,
			"only cluster members may request %s", r.URL.Path)
	}
	if !h.Credentials.Member(p.Subject) {
		if err := h.checkNonMember(p.Subject, need); err != nil {
			return Caller{}, err
		}
	}
	by := Caller{Node: p.Node, Role: overlay.Worker}
	if h.Credentials.Manager(p.Subject) {
		by.Role = overlay.Manager
	}
	if isForwarded(r) {
		switch {
		case by.Role == overlay.Manager:
		case p.Role == overlay.Manager: // just demoted; its clients should try another manager
			return Caller{}, overlay.Errorf(overlay.Unavailable,
				"node %s is no longer a manager", p.Node.Short())
		default:
			return Caller{}, overlay.Errorf(overlay.Denied, "only managers may forward requests")
		}
		node, role, _ := strings.Cut(r.Header.Get(headerFor), " ")
		by = Caller{Node: overlay.NodeID(node), Role: overlay.Role(role)}
	} else if need == calls.Joiner {
		return Caller{}, overlay.Errorf(overlay.Denied, "this node is already a member")
	}
	if need == calls.Operator && by.Role != overlay.Manager {
		return Caller{}, overlay.Errorf(overlay.Denied,
			"this operation is not permitted on a worker; run the command on a manager")
	}
	return by, nil
}

// checkNonMember returns the error for a caller that is not a member, or nil if the route allows
// that caller.
func (h *Handler) checkNonMember(s pki.Subject, need calls.Who) error {
	var f *overlay.ClusterState
	if h.Backend != nil {
		f = h.Backend.StateFor(s.Node)
	}
	switch {
	case f == nil || (f.Revision < s.Revision && !f.Removed(s.Node)): // another manager may know it
		return overlay.Errorf(overlay.Unavailable, "node %s is unknown to this node", s.Node.Short())
	case !f.Removed(s.Node):
		return overlay.Errorf(overlay.Denied,
			"no node %s with this key is in the cluster", s.Node.Short())
	case need != calls.Leaver:
		return overlay.Errorf(overlay.Denied, "node %s was removed from the cluster; run `heddle leave --force` on it, then join again", s.Node.Short())
	}
	return nil
}

func (h *Handler) watch(w http.ResponseWriter, r *http.Request) {
	p, _ := r.Context().Value(peerKey{}).(peer)
	if p.known { // a removed node is sent only its own removal
		if f := h.Backend.StateFor(p.Node); f != nil && f.Removed(p.Node) {
			w.Header().Set("Content-Type", "application/x-ndjson")
			removals := map[overlay.NodeID]overlay.Signed{p.Node: f.Removals[p.Node]}
			d := overlay.Delta{V: 1, Revision: f.Revision, Removals: removals}
			_ = json.NewEncoder(w).Encode(watchLine{Delta: &d})
			return
		}
	}
	h.authorize(calls.Member, func(w http.ResponseWriter, r *http.Request, by Caller) {
		watch(w, r, h.Backend, by.Node, h.Hello, &h.streams, h.done)
	})(w, r)
}

// serveLocal serves a request on this node, whatever its role.
func (h *Handler) serveLocal(w http.ResponseWriter, r *http.Request, s calls.Served, by Caller) {
	body, err := h.read(w, r, s)
	var v any
	if err == nil {
		v, err = invoke(r.Context(), s, call{r, body, by})
	}
	httpjson.Write(w, v, err)
}

// serveManager serves a request here or forwards it to the leader, retrying while it may still
// succeed. All attempts share one request ID.
func (h *Handler) serveManager(w http.ResponseWriter, r *http.Request, s calls.Served, by Caller) {
	body, err := h.read(w, r, s)
	if err != nil {
		httpjson.Write(w, nil, err)
		return
	}
	if s.Path == join.Path && !isForwarded(r) {
		if body = h.dialBackJoiner(w, r, body); body == nil {
			return
		}
	}
	ctx, cancel := context.WithTimeout(WithRequest(r.Context(), requestID(by, r)), leaderWait)
	defer cancel()
	c := call{r, body, by}
	forwarded := isForwarded(r)
	var last error
	for {
		changed := h.Backend.LeaderChanged()
		leader, self := h.Backend.Leader()
		switch {
		case self || s.Where == calls.Here || s.Stale(r):
			var v any
			v, last = h.run(ctx, s, c)
			if last == nil || overlay.KindOf(last) != overlay.Unavailable {
				httpjson.Write(w, v, last)
				return
			}
		case leader != "" && !forwarded && leader != h.Credentials.Identity().Node:
			var resp *http.Response
			if resp, last = h.forward(ctx, leader, c); last == nil {
				relay(w, resp)
				return
			}
		}
		if forwarded && leader != "" && !self { // the forwarding manager looks for the leader again
			httpjson.Write(w, nil, overlay.Errorf(overlay.Unavailable, "this manager is not the leader"))
			return
		}
		select {
		case <-changed:
		case <-time.After(minRetryDelay):
		case <-ctx.Done():
			httpjson.Write(w, nil, errNoLeader(s, last))
			return
		}
	}
}

// dialBackJoiner dials a joining node back. It returns the request without the dial-back fields,
// which older leaders would reject, or nil if it has already responded.
func (h *Handler) dialBackJoiner(
	w http.ResponseWriter, r *http.Request, body []byte,
) (rest []byte) {
	var in JoinRequest
	if err := httpjson.Read(body, &in); err != nil {
		httpjson.Write(w, nil, err)
		return nil
	}
	reply, err := h.Backend.DialBack(r.Context(), in, source(r))
	if err == nil && len(reply.Blocked) == 0 {
		in.Probe, in.DataPath = nil, netip.AddrPort{}
		if rest, err = json.Marshal(in); err == nil {
			return rest
		}
	}
	httpjson.Write(w, reply, err)
	return nil
}

// read returns a request's whole body.
func (h *Handler) read(w http.ResponseWriter, r *http.Request, s calls.Served) ([]byte, error) {
	limit := http.NewResponseController(w)
	_ = limit.SetReadDeadline(time.Now().Add(bodyReadTimeout))
	defer func() { _ = limit.SetReadDeadline(time.Time{}) }()
	if s.Long {
		return httpjson.BodyWithin(httpjson.MaxState, w, r)
	}
	return httpjson.Body(w, r)
}

func requestID(by Caller, r *http.Request) string {
	id := r.Header.Get(headerRequest)
	if id == "" || len(id) > 40 {
		return ""
	}
	return by.Node.Short() + " " + id // prefixed so that callers' IDs cannot collide
}

// errNoLeader returns the error for a request that no leader served in time.
func errNoLeader(s calls.Served, last error) error {
	hint := "try again"
	if s.Where == calls.Fresh {
		hint = "use --stale to show this node's cached copy"
	}
	if last == nil {
		last = errors.New("no leader is known")
	}
	return overlay.Errorf(overlay.Unavailable,
		"the managers have no quorum, or are electing a leader (%w); %s", last, hint)
}

// run serves a request on this manager. Attempts of the same request are serialized, so that each
// sees the effects of the previous one.
func (h *Handler) run(ctx context.Context, s calls.Served, c call) (any, error) {
	unlock, err := h.inFlight.lock(ctx, RequestOf(ctx))
	if err != nil {
		return nil, err
	}
	defer unlock()
	if s.Where == calls.Fresh && !s.Stale(c.Request) {
		if err := h.Backend.Verify(ctx); err != nil {
			return nil, err
		}
	}
	if err := failpoint.At("write/taken"); err != nil {
		return nil, err
	}
	v, err := invoke(ctx, s, c)
	if err == nil {
		err = failpoint.At("write/answer")
	}
	return v, err
}

// invoke decodes a request and calls its handler.
func invoke(ctx context.Context, s calls.Served, c call) (any, error) {
	run, err := s.Read(c.Request, c.body)
	if err != nil {
		return nil, err
	}
	return run(WithCaller(withUser(ctx, c.Request), c.by))
}

// forward sends a request to the leader on the caller's behalf, and aborts if the leader changes.
// An Unavailable response is returned as an error.
func (h *Handler) forward(
	ctx context.Context, leader overlay.NodeID, c call,
) (*http.Response, error) {
	ctx, cancel := context.WithCancel(ctx)
	stop := h.onLeaderChange(leader, cancel)
	resp, err := h.sendToLeader(ctx, leader, c)
	stop()
	// If the leader changed just now, the response body would never arrive.
	if err == nil && ctx.Err() != nil {
		resp.Body.Close()
		err = overlay.Errorf(overlay.Unavailable,
			"manager %s is no longer the leader", leader.Short())
	}
	if err != nil {
		cancel()
		return nil, err
	}
	resp.Body = &cancelOnClose{resp.Body, cancel}
	return resp, nil
}

// onLeaderChange calls f if leader stops being the leader before stop is called. stop waits for f.
func (h *Handler) onLeaderChange(leader overlay.NodeID, f func()) (stop func()) {
	done := make(chan struct{})
	var watch sync.WaitGroup
	watch.Go(func() {
		for {
			changed := h.Backend.LeaderChanged()
			if now, _ := h.Backend.Leader(); now != leader {
				f()
				return
			}
			select {
			case <-changed:
			case <-done:
				return
			}
		}
	})
	return func() { close(done); watch.Wait() }
}

// sendToLeader sends a caller's request to the leader.
func (h *Handler) sendToLeader(ctx context.Context, leader overlay.NodeID, c call) (*http.Response, error) {
	req, err := newRequest(ctx, leader, c.Method, c.URL.RequestURI(), c.body)
	if err != nil {
		return nil, err
	}
	req.Header.Set(headerFor, fmt.Sprintf("%s %s", cmp.Or(c.by.Node, joinerID), c.by.Role))
	if id := c.Header.Get(headerRequest); id != "" {
		req.Header.Set(headerRequest, id)
	}
	forwardUser(req, c.Request)
	if err := failpoint.At("forward/ask"); err != nil {
		return nil, err
	}
	resp, err := h.leader.RoundTrip(req)
	if err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "failed to forward request to the leader: %w", err)
	}
	if err := failpoint.At("forward/answered"); err != nil {
		resp.Body.Close()
		return nil, err
	}
	if resp.StatusCode == http.StatusServiceUnavailable {
		defer resp.Body.Close()
		return nil, httpjson.Decode(resp, nil)
	}
	return resp, nil
}

func relay(w http.ResponseWriter, resp *http.Response) {
	defer resp.Body.Close()
	w.Header().Set("Content-Type", resp.Header.Get("Content-Type"))
	w.WriteHeader(resp.StatusCode)
	_, _ = io.Copy(w, resp.Body)
}
