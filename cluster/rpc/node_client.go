package rpc

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/maintenance"
)

// NodeClient sends requests to individual nodes of any role. It is safe for concurrent use. Close
// closes its idle connections.
type NodeClient struct {
	// At is this manager's control address, if set. It is sent to nodes, which may not know it.
	At netip.AddrPort
	// Dial optionally connects by other routes than the address. Set it before first use.
	Dial Dialer
	// Latency optionally extends ReadTimeout. Set it before first use.
	Latency Latency

	self      overlay.NodeID
	own       NodeBackend
	transport *http.Transport
}

// NewNodeClient returns a client with a node's credentials. own serves requests to that node
// itself, and address locates the others.
func NewNodeClient(
	cred *pki.Credentials, own NodeBackend, address func(overlay.NodeID) (netip.AddrPort, bool),
) *NodeClient {
	c := &NodeClient{self: cred.Identity().Node, own: own}
	c.transport = newTransport(cred.ForNode, address, &c.Dial, c.Latency.dialTime)
	return c
}

// Close closes idle connections.
func (c *NodeClient) Close() { c.transport.CloseIdleConnections() }

// Of returns the backend of one node.
func (c *NodeClient) Of(node overlay.NodeID) NodeBackend {
	if node == c.self {
		return c.own
	}
	return remoteNode{Client: calls.Client{Send: c.sender(node)}, id: node}
}

// sendFunc sends a request.
type sendFunc = func(ctx context.Context, method, target string, body []byte) (*http.Response, error)

// sender returns a function that sends requests to a node.
func (c *NodeClient) sender(node overlay.NodeID) sendFunc {
	return c.limitedSender(httpjson.MaxBody, node)
}

// limitedSender is like sender, but limits responses to limit bytes.
func (c *NodeClient) limitedSender(limit int64, node overlay.NodeID) sendFunc {
	return func(ctx context.Context, method, target string, body []byte) (*http.Response, error) {
		req, err := newRequest(ctx, node, method, target, body)
		if err != nil {
			return nil, err
		}
		// After a host's reboot, its idle connections look open until they are used. Every request to a
		// node can be repeated, so let the transport send it again on a new one. The header is not sent.
		req.Header["Idempotency-Key"] = nil

		resp, err := c.transport.RoundTrip(req)
		if err != nil {
			return nil, overlay.Errorf(overlay.Unavailable, "failed to contact node %s: %w", node.Short(), err)
		}
		resp.Body = http.MaxBytesReader(nil, resp.Body, limit)
		return resp, nil
	}
}

// remoteNode is the backend of another node.
type remoteNode struct {
	calls.Client
	id overlay.NodeID
}

func (n remoteNode) Release(ctx context.Context, r overlay.ReleaseRequest) (overlay.ReleaseReply, error) {
	return releaseIdle.Ask(ctx, n.Client, calls.To{}, r)
}

func (n remoteNode) AwaitRemoval(ctx context.Context, removed overlay.NodeID) error {
	_, err := awaitRemoval.Ask(ctx, n.Client, calls.To{}, removed)
	return err
}

func (n remoteNode) ConfirmKeys(ctx context.Context, revision uint64) error {
	_, err := confirmKeys.Ask(ctx, n.Client, calls.To{}, revision)
	return err
}

func (n remoteNode) ConfirmUnlockKey(ctx context.Context, revision uint64) error {
	_, err := confirmUnlockKey.Ask(ctx, n.Client, calls.To{}, revision)
	return err
}

func (n remoteNode) PortsInUse(ctx context.Context, ports []overlay.Publish) ([]overlay.KeptPort, error) {
	return portsInUse.Ask(ctx, n.Client, calls.To{}, ports)
}

func (n remoteNode) Bypassing(ctx context.Context, e overlay.EgressIP) ([]string, error) {
	return bypassing.Ask(ctx, n.Client, calls.To{}, e)
}

func (n remoteNode) Survey(ctx context.Context, r maintenance.SurveyRequest) (maintenance.Survey, error) {
	found, err := survey.Ask(ctx, n.Client, calls.To{}, r)
	return found, explainMissingRoute(n.id, err)
}
