// Package local is a node's own API: HTTP with JSON on a unix socket, the one way in for
// the CLI and for plugins. What concerns the cluster is passed on to a manager.
package local

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"syscall"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// DefaultSocket is where the daemon listens unless it is told otherwise.
const DefaultSocket = "/run/heddle/heddle.sock"

// ErrNoDaemon says that nobody is at the socket.
var ErrNoDaemon = errors.New("no heddle daemon answers")

// Client speaks to a daemon. It is safe for concurrent use.
type Client struct {
	calls.Client
	socket string
	http   http.Client

	// Stale, if set, makes reads of networks, services, nodes and endpoints answer from the node's
	// own copy, and is told of it.
	Stale func(overlay.Copy)
}

// NewClient makes a client of the daemon at a unix socket. It does not connect.
func NewClient(socket string) *Client {
	c := newClient(&http.Transport{DialContext: httpjson.Unix(socket)})
	c.socket = socket
	return c
}

// NewClientBy makes a client of the daemon that dial reaches, whatever address it is given. An
// overlay.Error of dial is what calls return. Calls at the same time share one connection, since
// dial may take long, or ask somebody for a password.
func NewClientBy(dial func(ctx context.Context, _, _ string) (net.Conn, error)) *Client {
	return newClient(&http.Transport{DialContext: dial, MaxConnsPerHost: 1})
}

func newClient(by *http.Transport) *Client {
	c := &Client{}
	c.Send = c.send
	c.http.Transport = by
	return c
}

// Close ends the connections that no call uses.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Dial connects to the daemon at a unix socket. Its errors are those of a client's calls.
func Dial(ctx context.Context, socket string) (net.Conn, error) {
	conn, err := httpjson.Unix(socket)(ctx, "", "")
	if err != nil {
		return nil, NewClient(socket).unreachable(err)
	}
	return conn, nil
}

func (c *Client) send(
	ctx context.Context, method, target string, body []byte,
) (*http.Response, error) {
	target = "http://heddle" + target
	req, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(body))
	if err != nil {
		return nil, overlay.Errorf(overlay.Internal, "%w", err)
	}
	if c.Waiting != nil {
		req = httpjson.AskInterim(req, c.Waiting)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.unreachable(err)
	}
	return resp, nil
}

func (c *Client) unreachable(err error) error {
	if told, ok := errors.AsType[*overlay.Error](err); ok {
		return told
	}
	switch {
	case errors.Is(err, fs.ErrPermission):
		who := "or name a socket-group in /etc/heddle/heddle.toml, whose members may"
		if group := groupOf(c.socket); group != "" {
			who = "or as a member of its group " + group + ", who may"
		}
		return overlay.Errorf(overlay.Denied, "no permission on the daemon's socket %s; run this as root, %s change everything in the cluster", c.socket, who)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return overlay.Errorf(overlay.Unavailable, "%w on %s; start it with `systemctl start heddle`, or by hand with `heddle daemon`", ErrNoDaemon, c.socket)
	}
	return overlay.Errorf(overlay.Unavailable, "ask the daemon on %s: %w",
		cmp.Or(c.socket, "its host"), err)
}

// Init makes a cluster of this node.
func (c *Client) Init(ctx context.Context, r overlay.InitRequest) (overlay.MemberReply, error) {
	return initialise.Ask(ctx, c.Client, calls.To{}, r)
}

// Join brings this node into a cluster.
func (c *Client) Join(ctx context.Context, r overlay.JoinRequest) (overlay.MemberReply, error) {
	return join.Ask(ctx, c.Client, calls.To{}, r)
}

// Leave takes this node out of its cluster.
func (c *Client) Leave(ctx context.Context, r LeaveRequest) error {
	_, err := leave.Ask(ctx, c.Client, calls.To{}, r)
	return err
}

// Recover has the manager on this node go on alone when the others are lost for good.
func (c *Client) Recover(
	ctx context.Context, r overlay.RecoverRequest,
) (overlay.Recovery, error) {
	return recovered.Ask(ctx, c.Client, calls.To{}, r)
}

// Restore makes the node the only manager of a cluster that a backup has.
func (c *Client) Restore(
	ctx context.Context, r overlay.RestoreRequest,
) (overlay.Recovery, error) {
	return restored.Ask(ctx, c.Client, calls.To{}, r)
}

// Unlock goes on as the manager that the node was before its restart.
func (c *Client) Unlock(ctx context.Context, r UnlockRequest) error {
	_, err := unlock.Ask(ctx, c.Client, calls.To{}, r)
	return err
}

// Doctor looks for what is wrong on the node.
func (c *Client) Doctor(ctx context.Context) (overlay.Diagnosis, error) {
	return diagnose.Ask(ctx, c.Client, calls.To{}, calls.None{})
}

// DoctorOf looks for what is wrong on the node that ref names, or on all where it is "".
func (c *Client) DoctorOf(ctx context.Context, ref string) ([]overlay.Diagnosis, error) {
	q := url.Values{}
	if ref != "" {
		q.Set("node", ref)
	}
	return diagnoseAll.Ask(ctx, c.Client, calls.To{Query: q}, calls.None{})
}

// Status is this node's own view; it needs no manager.
func (c *Client) Status(ctx context.Context) (overlay.Status, error) {
	return status.Ask(ctx, c.Client, calls.To{}, calls.None{})
}

// Attach gives a workload a place in a network. When it returns, the interface is up.
func (c *Client) Attach(ctx context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	return attach.Ask(ctx, c.Client, calls.To{}, r)
}

// Detach takes a workload off.
func (c *Client) Detach(ctx context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	return detach.Ask(ctx, c.Client, calls.To{}, r)
}

// Resolve asks for the addresses of a name in a network. It needs no manager.
func (c *Client) Resolve(
	ctx context.Context, r overlay.ResolveRequest,
) (overlay.ResolveReply, error) {
	q := url.Values{"name": {r.Name}, "network": {r.Network}}
	return resolve.Ask(ctx, c.Client, calls.To{Query: q}, calls.None{})
}

// RotateKeys replaces this node's WireGuard keys. It returns when peers use the new ones.
func (c *Client) RotateKeys(ctx context.Context) error {
	_, err := rotateKeys.Ask(ctx, c.Client, calls.To{}, struct{}{})
	return err
}

// Traffic is what workloads receive and send: the node's and, on a manager, those of all nodes that
// answer.
func (c *Client) Traffic(ctx context.Context) ([]traffic.Reading, error) {
	return passing.Ask(ctx, c.Client, calls.To{}, calls.None{})
}

// Copy is what the node itself holds of the cluster.
func (c *Client) Copy(ctx context.Context) (overlay.Copy, error) {
	all, err := held.Ask(ctx, c.Client, calls.To{}, calls.None{})
	if err == nil && c.Stale != nil {
		c.Stale(all)
	}
	return all, err
}

// Endpoints lists the cluster's endpoints, or this node's own, which needs no manager.
func (c *Client) Endpoints(ctx context.Context, localOnly bool) ([]overlay.Endpoint, error) {
	switch {
	case localOnly:
		return c.Client.Endpoints(calls.WithView(ctx, calls.View{Local: true}))
	case c.Stale != nil:
		held, err := c.Copy(ctx)
		return held.Endpoints, err
	}
	return orOwn(ctx, c.Client.Endpoints)
}

// Networks lists the cluster's networks and this node's own.
func (c *Client) Networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	if c.Stale != nil {
		held, err := c.Copy(ctx)
		return held.Networks, err
	}
	return orOwn(ctx, c.Client.Networks)
}

// orOwn reads a list, and where no manager gives its part what is this node's own: then there are
// both rows and an error.
func orOwn[T any](ctx context.Context, list func(context.Context) ([]T, error)) ([]T, error) {
	rows, err := list(ctx)
	if k := overlay.KindOf(err); k != overlay.Unavailable && k != overlay.NotMember {
		return rows, err
	}
	own, failed := list(calls.WithView(ctx, calls.View{Own: true}))
	if failed == nil && len(own) > 0 {
		err = overlay.Errorf(overlay.KindOf(err), "%w; listed is what is this node's own", err)
	}
	return own, err
}

// Network inspects one network by name, ID or prefix.
func (c *Client) Network(ctx context.Context, ref string) (row overlay.NetworkRow, err error) {
	if c.Stale == nil {
		return c.Client.Network(ctx, ref)
	}
	held, err := c.Copy(ctx)
	if err != nil {
		return row, err
	}
	return overlay.Find("network", ref, held.Networks,
		func(n overlay.NetworkRow) (id, name string) { return string(n.ID), n.Name })
}

func (c *Client) Services(ctx context.Context) ([]overlay.ServiceRow, error) {
	if c.Stale == nil {
		return c.Client.Services(ctx)
	}
	held, err := c.Copy(ctx)
	return held.Services, err
}

// Service inspects one service: see overlay.FindService for what ref may be.
func (c *Client) Service(ctx context.Context, ref string) (row overlay.ServiceRow, err error) {
	if c.Stale == nil {
		return c.Client.Service(ctx, ref)
	}
	held, err := c.Copy(ctx)
	if err != nil {
		return row, err
	}
	return overlay.FindService(ref, held.Services, overlay.ServiceRow.ServiceName)
}

func (c *Client) Nodes(ctx context.Context) ([]overlay.NodeRow, error) {
	if c.Stale == nil {
		return c.Client.Nodes(ctx)
	}
	held, err := c.Copy(ctx)
	return held.Nodes, err
}
