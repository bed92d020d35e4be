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

// leaderWait is how long a manager looks for a leader, and tries again, before it says that
// there is none: less than a client's patience, so that the client can ask another one.
const leaderWait = 2500 * time.Millisecond

const bodyLimit = 10 * time.Second // for a request's body to arrive

// call is a request on its way to the backend.
type call struct {
	*http.Request
	body []byte
	by   Caller
}

// HandlerConfig is what a handler works with.
type HandlerConfig struct {
	Credentials *pki.Credentials
	Hello       overlay.Hello
	Holder      Holder
	Backend     Backend // nil on a worker
	// Address is where a manager answers, for forwarding. Not used without Backend.
	Address func(overlay.NodeID) (netip.AddrPort, bool)
}

// Handler answers members, and joiners where it is served for heddle-join/1.
type Handler struct {
	HandlerConfig
	mux    http.ServeMux
	leader *http.Transport
	turns  turns
	once   sync.Once
	done   chan struct{} // closed to end streams
}

// errNoManager is what a worker says to what only managers answer, or later builds.
var errNoManager = overlay.Errorf(overlay.Unavailable, "this node is no manager")

// NewHandler makes the handler of a manager, or of a worker. Close it after its server.
func NewHandler(c HandlerConfig) *Handler {
	h := &Handler{HandlerConfig: c, done: make(chan struct{})}
	ofNode := []calls.Served{hello.By(h)}
	if c.Holder != nil {
		ofNode = append(ofNode, ofHolder(c.Holder)...)
	}
	if w, is := c.Holder.(Witness); is {
		ofNode = append(ofNode, holds.By(w))
	}
	if v, is := c.Backend.(Voter); is {
		ofNode = append(ofNode, vote.By(v))
	}
	h.mux.HandleFunc("GET "+pathRemoval, h.tellRemoval)
	h.mux.HandleFunc("GET "+pathLed, h.tellLed)
	for _, s := range ofNode {
		h.handle(s, func(w http.ResponseWriter, r *http.Request, by Caller) { h.tell(w, r, s, by) })
	}
	var readable []calls.Served
	if node, is := c.Holder.(Readable); is {
		readable = ofReadable(node)
	}
	if node, is := c.Holder.(Journals); is {
		readable = append(readable, ofJournals(node)...)
	}
	for _, s := range readable {
		h.handle(s, func(w http.ResponseWriter, r *http.Request, by Caller) {
			ctx, cancel := context.WithTimeout(r.Context(), tellTime)
			defer cancel()
			h.tell(w, r.WithContext(ctx), s, by)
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
	for _, s := range ofManager(c.Backend) {
		h.handle(s, func(w http.ResponseWriter, r *http.Request, by Caller) {
			h.answer(w, r, s, by)
		})
	}
	h.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		httpjson.Write(w, nil, overlay.Errorf(overlay.NotFound,
			"the managers have no %s %s", r.Method, r.URL.Path))
	})
	return h
}

// Close ends the connections to other managers.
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

// peer is who is at the other end of a request's connection.
type peer struct {
	pki.Subject
	known bool // false on heddle-join/1
}

// handle has f answer a call, from callers that may make it.
func (h *Handler) handle(s calls.Served, f func(http.ResponseWriter, *http.Request, Caller)) {
	h.mux.HandleFunc(s.Pattern(), h.guard(s.Who, f))
}

// source is the address at the other end of a request's connection.
func source(r *http.Request) netip.Addr {
	at, _ := netip.ParseAddrPort(r.RemoteAddr)
	return at.Addr().Unmap()
}

// guard lets callers through that may make a call.
func (h *Handler) guard(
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

// passedOn says whether a manager asks in another's name. That of a joiner was empty once.
func passedOn(r *http.Request) bool { return len(r.Header.Values(headerFor)) > 0 }

func (h *Handler) caller(r *http.Request, need calls.Who) (Caller, error) {
	p, _ := r.Context().Value(peerKey{}).(peer)
	if !p.known {
		if need == calls.Joiner {
			return Caller{}, nil
		}
		return Caller{}, overlay.Errorf(overlay.Denied,
			"only members of the cluster may ask for %s", r.URL.Path)
	}
	if !h.Credentials.Member(p.Subject) {
		if err := h.outsider(p.Subject, need); err != nil {
			return Caller{}, err
		}
	}
	by := Caller{Node: p.Node, Role: overlay.Worker}
	if h.Credentials.Manager(p.Subject) {
		by.Role = overlay.Manager
	}
	if passedOn(r) {
		switch {
		case by.Role == overlay.Manager:
		case p.Role == overlay.Manager: // demoted a moment ago: its clients go to another
			return Caller{}, overlay.Errorf(overlay.Unavailable,
				"node %s is no manager any more", p.Node.Short())
		default:
			return Caller{}, overlay.Errorf(overlay.Denied, "only managers speak for others")
		}
		node, role, _ := strings.Cut(r.Header.Get(headerFor), " ")
		by = Caller{Node: overlay.NodeID(node), Role: overlay.Role(role)}
	} else if need == calls.Joiner {
		return Caller{}, overlay.Errorf(overlay.Denied, "this node is a member already")
	}
	if need == calls.Operator && by.Role != overlay.Manager {
		return Caller{}, overlay.Errorf(overlay.Denied,
			"a worker may not do this; run the command on a manager")
	}
	return by, nil
}

// outsider is what a caller is told whose certificate is not that of a member, or nil where it does
// not have to be one.
func (h *Handler) outsider(s pki.Subject, need calls.Who) error {
	var f *overlay.Facts
	if h.Backend != nil {
		f = h.Backend.FactsFor(s.Node)
	}
	switch {
	case f == nil || (f.Revision < s.Revision && !f.Removed(s.Node)): // another manager may know it
		return overlay.Errorf(overlay.Unavailable, "node %s is not known here", s.Node.Short())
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
	if p.known { // the one thing that a removed node is told
		if f := h.Backend.FactsFor(p.Node); f != nil && f.Removed(p.Node) {
			w.Header().Set("Content-Type", "application/x-ndjson")
			gone := map[overlay.NodeID]overlay.Signed{p.Node: f.Removals[p.Node]}
			d := overlay.Delta{V: 1, Revision: f.Revision, Removals: gone}
			_ = json.NewEncoder(w).Encode(watchLine{Delta: &d})
			return
		}
	}
	h.guard(calls.Member, func(w http.ResponseWriter, r *http.Request, by Caller) {
		watch(w, r, h.Backend, by.Node, h.Hello, h.done)
	})(w, r)
}

// tell answers what this node is asked, whatever its role.
func (h *Handler) tell(w http.ResponseWriter, r *http.Request, s calls.Served, by Caller) {
	body, err := h.read(w, r)
	var v any
	if err == nil {
		v, err = carryOut(r.Context(), s, call{r, body, by})
	}
	httpjson.Write(w, v, err)
}

// answer runs a route here or on the leader, for as long as another try may succeed. All tries
// have one request ID.
func (h *Handler) answer(w http.ResponseWriter, r *http.Request, s calls.Served, by Caller) {
	body, err := h.read(w, r)
	if err != nil {
		httpjson.Write(w, nil, err)
		return
	}
	if s.Path == join.Path && !passedOn(r) {
		if body = h.refuseUnreachable(w, r, body); body == nil {
			return
		}
	}
	ctx, cancel := context.WithTimeout(WithRequest(r.Context(), requestID(by, r)), leaderWait)
	defer cancel()
	c := call{r, body, by}
	forwarded := passedOn(r)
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
		if forwarded && leader != "" && !self { // whoever sent it here finds the leader
			httpjson.Write(w, nil, overlay.Errorf(overlay.Unavailable, "this manager does not lead"))
			return
		}
		select {
		case <-changed:
		case <-time.After(pauseMin):
		case <-ctx.Done():
			httpjson.Write(w, nil, noLeader(s, last))
			return
		}
	}
}

// refuseUnreachable dials a joining node back. It returns the rest of the request, which
// leaders of all versions read, or nil when it has answered.
func (h *Handler) refuseUnreachable(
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

// read is a request's whole body.
func (h *Handler) read(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	limit := http.NewResponseController(w)
	_ = limit.SetReadDeadline(time.Now().Add(bodyLimit))
	defer func() { _ = limit.SetReadDeadline(time.Time{}) }()
	return httpjson.Body(w, r)
}

func requestID(by Caller, r *http.Request) string {
	id := r.Header.Get(headerRequest)
	if id == "" || len(id) > 40 {
		return ""
	}
	return by.Node.Short() + " " + id // nobody meets another's
}

// noLeader says that no answer came from a leader in time.
func noLeader(s calls.Served, last error) error {
	hint := "try again"
	if s.Where == calls.Fresh {
		hint = "--stale shows this node's copy"
	}
	if last == nil {
		last = errors.New("no leader is known")
	}
	return overlay.Errorf(overlay.Unavailable,
		"the managers have no quorum, or are electing a leader (%w); %s", last, hint)
}

// run answers here. Tries of one request run one after the other, so that each finds what the one
// before has done.
func (h *Handler) run(ctx context.Context, s calls.Served, c call) (any, error) {
	leave, err := h.turns.enter(ctx, RequestOf(ctx))
	if err != nil {
		return nil, err
	}
	defer leave()
	if s.Where == calls.Fresh && !s.Stale(c.Request) {
		if err := h.Backend.Verify(ctx); err != nil {
			return nil, err
		}
	}
	if err := failpoint.At("write/taken"); err != nil {
		return nil, err
	}
	v, err := carryOut(ctx, s, c)
	if err == nil {
		err = failpoint.At("write/answer")
	}
	return v, err
}

// carryOut has a call answered on this node.
func carryOut(ctx context.Context, s calls.Served, c call) (any, error) {
	run, err := s.Read(c.Request, c.body)
	if err != nil {
		return nil, err
	}
	return run(WithCaller(ctx, c.by))
}

// forward asks the leader in the caller's name, for as long as it leads. An answer of kind
// Unavailable is an error.
func (h *Handler) forward(
	ctx context.Context, leader overlay.NodeID, c call,
) (*http.Response, error) {
	ctx, cancel := context.WithCancel(ctx)
	stop := h.whenDeposed(leader, cancel)
	resp, err := h.ask(ctx, leader, c)
	stop()
	// deposed at the last moment: the rest of the answer does not come
	if err == nil && ctx.Err() != nil {
		resp.Body.Close()
		err = overlay.Errorf(overlay.Unavailable,
			"manager %s does not lead any more", leader.Short())
	}
	if err != nil {
		cancel()
		return nil, err
	}
	resp.Body = &closing{resp.Body, cancel}
	return resp, nil
}

// whenDeposed calls f when another manager leads, or none, until stop is called; stop waits for it.
func (h *Handler) whenDeposed(leader overlay.NodeID, f func()) (stop func()) {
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

// ask sends the leader a caller's request.
func (h *Handler) ask(ctx context.Context, leader overlay.NodeID, c call) (*http.Response, error) {
	req, err := newRequest(ctx, leader, c.Method, c.URL.RequestURI(), c.body)
	if err != nil {
		return nil, err
	}
	req.Header.Set(headerFor, fmt.Sprintf("%s %s", cmp.Or(c.by.Node, nobody), c.by.Role))
	if id := c.Header.Get(headerRequest); id != "" {
		req.Header.Set(headerRequest, id)
	}
	if err := failpoint.At("forward/ask"); err != nil {
		return nil, err
	}
	resp, err := h.leader.RoundTrip(req)
	if err != nil {
		return nil, overlay.Errorf(overlay.Unavailable, "ask the leader: %w", err)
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
