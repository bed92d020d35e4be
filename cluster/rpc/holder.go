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

// Holders are all nodes, as another one asks them: a manager, for what Holder has. It is safe for
// concurrent use; Close ends its idle connections.
type Holders struct {
	// At, if set, is where this manager answers. Nodes are told that do not know it.
	At netip.AddrPort

	self  overlay.NodeID
	own   Holder
	trans *http.Transport
}

// NewHolders makes Holders with a node's credentials; own is that node itself, and address
// where another one answers.
func NewHolders(
	cred *pki.Credentials, own Holder, address func(overlay.NodeID) (netip.AddrPort, bool),
) *Holders {
	return &Holders{
		self: cred.Identity().Node, own: own, trans: newTransport(cred.ForNode, address),
	}
}

func (h *Holders) Close() { h.trans.CloseIdleConnections() }

// Of is one node.
func (h *Holders) Of(node overlay.NodeID) Holder {
	if node == h.self {
		return h.own
	}
	return remote{calls.Client{Send: h.to(node)}}
}

// asking sends a request.
type asking = func(
	ctx context.Context, method, target string, body []byte,
) (*http.Response, error)

// to sends requests to another node.
func (h *Holders) to(node overlay.NodeID) asking { return h.upTo(httpjson.MaxBody, node) }

// upTo is to for answers of so many bytes.
func (h *Holders) upTo(most int64, node overlay.NodeID) asking {
	return func(
		ctx context.Context, method, target string, body []byte,
	) (*http.Response, error) {
		req, err := newRequest(ctx, node, method, target, body)
		if err != nil {
			return nil, err
		}
		resp, err := h.trans.RoundTrip(req)
		if err != nil {
			return nil, overlay.Errorf(overlay.Unavailable, "ask node %s: %w", node.Short(), err)
		}
		resp.Body = http.MaxBytesReader(nil, resp.Body, most)
		return resp, nil
	}
}

// remote is another node.
type remote struct{ calls.Client }

func (n remote) Release(
	ctx context.Context, r overlay.ReleaseRequest,
) (overlay.ReleaseReply, error) {
	return giveUp.Ask(ctx, n.Client, calls.To{}, r)
}

func (n remote) Forgot(ctx context.Context, removed overlay.NodeID) error {
	_, err := forgot.Ask(ctx, n.Client, calls.To{}, removed)
	return err
}

func (n remote) TakeKeys(ctx context.Context, revision uint64) error {
	_, err := takeKeys.Ask(ctx, n.Client, calls.To{}, revision)
	return err
}

func (n remote) Keeps(ctx context.Context, ports []overlay.Publish) ([]overlay.KeptPort, error) {
	return keeps.Ask(ctx, n.Client, calls.To{}, ports)
}
