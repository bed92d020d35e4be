package rpc

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

// NodeClient sends requests to individual nodes of any role. It is safe for concurrent use. Close
// closes its idle connections.
type NodeClient struct {
	// At is this manager's control address, if set. It is sent to nodes, which may not know it.
	At netip.AddrPort
	// Relay optionally connects to NATed nodes. Set it before first use.
	Relay RelayDialer

	self  overlay.NodeID
	own   NodeBackend
	trans *http.Transport
}

// NewNodeClient returns a client with a node's credentials. own serves requests to that node
// itself, and address locates the others.
func NewNodeClient(
	cred *pki.Credentials, own NodeBackend, address func(overlay.NodeID) (netip.AddrPort, bool),
) *NodeClient {
	c := &NodeClient{self: cred.Identity().Node, own: own}
	c.trans = newRelayedTransport(cred.ForNode, address, &c.Relay)
	return c
}

func (h *NodeClient) Close() { h.trans.CloseIdleConnections() }

// Of returns the backend of one node.
func (h *NodeClient) Of(node overlay.NodeID) NodeBackend {
	if node == h.self {
		return h.own
	}
	return remote{calls.Client{Send: h.to(node)}}
}

// sendFunc sends a request.
type sendFunc = func(
	ctx context.Context, method, target string, body []byte,
) (*http.Response, error)

// to returns a function that sends requests to a node.
func (h *NodeClient) to(node overlay.NodeID) sendFunc { return h.limitedSender(httpjson.MaxBody, node) }

// limitedSender is like to, but limits responses to limit bytes.
func (h *NodeClient) limitedSender(limit int64, node overlay.NodeID) sendFunc {
	return func(
		ctx context.Context, method, target string, body []byte,
	) (*http.Response, error) {
		req, err := newRequest(ctx, node, method, target, body)
		if err != nil {
			return nil, err
		}
		resp, err := h.trans.RoundTrip(req)
		if err != nil {
			return nil, overlay.Errorf(overlay.Unavailable, "failed to contact node %s: %w", node.Short(), err)
		}
		resp.Body = http.MaxBytesReader(nil, resp.Body, limit)
		return resp, nil
	}
}

// remote is the backend of another node.
type remote struct{ calls.Client }

func (n remote) Release(
	ctx context.Context, r overlay.ReleaseRequest,
) (overlay.ReleaseReply, error) {
	return releaseIdle.Ask(ctx, n.Client, calls.To{}, r)
}

func (n remote) AwaitRemoval(ctx context.Context, removed overlay.NodeID) error {
	_, err := forgot.Ask(ctx, n.Client, calls.To{}, removed)
	return err
}

func (n remote) ConfirmKeys(ctx context.Context, revision uint64) error {
	_, err := takeKeys.Ask(ctx, n.Client, calls.To{}, revision)
	return err
}

func (n remote) PortsInUse(ctx context.Context, ports []overlay.Publish) ([]overlay.KeptPort, error) {
	return keeps.Ask(ctx, n.Client, calls.To{}, ports)
}

func (n remote) Bypassing(ctx context.Context, e overlay.EgressIP) ([]string, error) {
	return bypassing.Ask(ctx, n.Client, calls.To{}, e)
}
