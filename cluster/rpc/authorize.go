package rpc

import (
	"net/http"
	"net/netip"
	"strings"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

type peerKey struct{}

// peer is the other end of a request's connection.
type peer struct {
	pki.Subject
	authenticated bool // false on heddle-join/1
}

// peerOf returns the other end of a request's connection.
func peerOf(r *http.Request) peer {
	p, _ := r.Context().Value(peerKey{}).(peer)
	return p
}

// remoteAddr returns the remote address of a request's connection.
func remoteAddr(r *http.Request) netip.Addr {
	at, _ := netip.ParseAddrPort(r.RemoteAddr)
	return at.Addr().Unmap()
}

// authorize wraps serve so that it runs only for callers that have the required role.
func (h *Handler) authorize(
	need calls.Who, serve func(http.ResponseWriter, *http.Request, Caller),
) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		caller, err := h.caller(r, need)
		caller.From = remoteAddr(r)
		if err != nil {
			httpjson.Write(w, nil, err)
			return
		}
		serve(w, r, caller)
	}
}

// isForwarded reports whether a manager forwarded the request.
func isForwarded(r *http.Request) bool { return r.Header.Get(headerFor) != "" }

// caller returns on whose behalf a request is made, or an error if the route does not allow them.
func (h *Handler) caller(r *http.Request, need calls.Who) (Caller, error) {
	p := peerOf(r)
	if !p.authenticated {
		if need == calls.Joiner {
			return Caller{}, nil
		}
		return Caller{}, overlay.Errorf(overlay.Denied, "only cluster members may request %s", r.URL.Path)
	}
	if !h.Credentials.Member(p.Subject) {
		if err := h.checkNonMember(p.Subject, need); err != nil {
			return Caller{}, err
		}
	}

	caller := Caller{Node: p.Node, Role: overlay.Worker}
	if h.Credentials.Manager(p.Subject) {
		caller.Role = overlay.Manager
	}

	if isForwarded(r) {
		if caller.Role != overlay.Manager {
			return Caller{}, errCannotForward(p.Subject)
		}
		node, role, _ := strings.Cut(r.Header.Get(headerFor), " ")
		caller = Caller{Node: overlay.NodeID(node), Role: overlay.Role(role)}
	} else if need == calls.Joiner {
		return Caller{}, overlay.Errorf(overlay.Denied, "this node is already a member")
	}

	if need == calls.Operator && caller.Role != overlay.Manager {
		return Caller{}, ErrManagersOnly
	}
	return caller, nil
}

// ErrManagersOnly is the error for a worker's request that requires calls.Operator.
var ErrManagersOnly = overlay.Errorf(overlay.Denied,
	"this operation is not permitted on a worker; run the command on a manager")

// errCannotForward returns the error for a request that was forwarded by a node that is not a manager.
func errCannotForward(forwarder pki.Subject) error {
	if forwarder.Role == overlay.Manager { // just demoted; its clients should try another manager
		return overlay.Errorf(overlay.Unavailable, "node %s is no longer a manager", forwarder.Node.Short())
	}
	return overlay.Errorf(overlay.Denied, "only managers may forward requests")
}

// checkNonMember returns the error for a caller that is not a member, or nil if the route allows
// that caller.
func (h *Handler) checkNonMember(s pki.Subject, need calls.Who) error {
	var state *overlay.ClusterState
	if h.Backend != nil {
		state = h.Backend.StateFor(s.Node)
	}

	removed := state != nil && state.Removed(s.Node)
	switch {
	case removed && need == calls.Leaver:
		return nil
	case removed:
		return overlay.Errorf(overlay.Denied,
			"node %s was removed from the cluster; run `heddle leave --force` on it, then join again",
			s.Node.Short())
	case state == nil || state.Revision < s.Revision: // another manager may know it
		return overlay.Errorf(overlay.Unavailable, "node %s is unknown to this node", s.Node.Short())
	default:
		return overlay.Errorf(overlay.Denied, "no node %s with this key is in the cluster", s.Node.Short())
	}
}
