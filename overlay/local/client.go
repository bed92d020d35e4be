// Package local is the Go client for the heddle daemon's API, which is JSON over HTTP on a Unix
// socket. The CLI and the container plugins use the same client. The daemon forwards cluster-wide
// requests to a manager, so the client always connects to its own node.
//
//	c := local.NewClient(local.DefaultSocket)
//	defer c.Close()
//	reply, err := c.Attach(ctx, overlay.AttachRequest{Name: "web", Network: "blue"})
//
// The process must run as root or belong to the socket's group. Calls have no timeout other than
// that of their context.
//
// Use [overlay.KindOf] to classify errors; their text may change between versions. If the daemon is
// not running, the error wraps [ErrNoDaemon]. If it is older than the last release, calls other than
// Backup and Nodes fail with the kind Unsupported and the code [overlay.CodeTooOld], and change nothing.
//
// This package is stable, and so are the fields and constants of the types in its signatures. The methods
// of those types, and the rest of the module, are implementation details unless the manual shows them.
// [NewHandler] and [Node] are the server side, which is also useful for faking a daemon in tests.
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
	"runtime"
	"sync/atomic"
	"syscall"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
	"github.com/heddle-net/heddle/overlay/httpjson"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// DefaultSocket is the default path of the daemon's socket.
const DefaultSocket = "/run/heddle/heddle.sock"

// ErrNoDaemon indicates that no daemon is listening on the socket.
var ErrNoDaemon = errors.New("cannot connect to the heddle daemon")

// Client is a client of the daemon's API. It is safe for concurrent use. The embedded
// [calls.Client] provides the cluster-wide operations, such as CreateNetwork and CreateService.
type Client struct {
	calls.Client
	socket string
	http   http.Client
	// omitsLevel is set once probeLevel has accepted the daemon.
	omitsLevel atomic.Bool

	// Stale, if set, makes reads of networks, services, nodes and endpoints use the node's cached
	// state instead of a manager. It is called with that state on each read.
	Stale func(overlay.Copy)
	// Warn, if set, receives the warnings of calls whose results have no field for them, such as the
	// nodes that have not confirmed RemoveService.
	Warn func(warnings []string)
	// Note, if set, receives advice about calls that succeeded.
	Note func(notes []string)
}

// NewClient returns a client of the daemon at a Unix socket. It does not connect until the first
// call.
func NewClient(socket string) *Client {
	c := newClient(&http.Transport{DialContext: httpjson.Unix(socket)})
	c.socket = socket
	return c
}

// NewClientBy returns a client that connects with dial, which should ignore its network and address
// arguments. If dial returns an [overlay.Error], calls return it unchanged. Concurrent calls share
// one connection, because dial may be slow or prompt for a password.
func NewClientBy(dial func(ctx context.Context, _, _ string) (net.Conn, error)) *Client {
	return newClient(&http.Transport{DialContext: dial, MaxConnsPerHost: 1})
}

func newClient(transport *http.Transport) *Client {
	c := &Client{}
	c.Send = c.send
	c.http.Transport = transport
	return c
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Dial connects to the daemon at a Unix socket. It returns the same errors as a Client would.
func Dial(ctx context.Context, socket string) (net.Conn, error) {
	conn, err := httpjson.Unix(socket)(ctx, "", "")
	if err != nil {
		return nil, NewClient(socket).explainFailure(err)
	}
	return conn, nil
}

func (c *Client) request(
	ctx context.Context, method, target string, body []byte,
) (*http.Response, error) {
	target = "http://heddle" + target
	req, err := http.NewRequestWithContext(ctx, method, target, bytes.NewReader(body))
	if err != nil {
		return nil, overlay.Errorf(overlay.Internal, "%w", err)
	}
	if c.Waiting != nil {
		req = httpjson.RequestInterim(req, c.Waiting)
	}

	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.explainFailure(err)
	}
	if warnings := resp.Header.Values(httpjson.WarningHeader); len(warnings) > 0 && c.Warn != nil {
		c.Warn(warnings)
	}
	if notes := resp.Header.Values(httpjson.NoteHeader); len(notes) > 0 && c.Note != nil {
		c.Note(notes)
	}
	return resp, nil
}

// explainFailure turns the error of a connection to the daemon into one with a kind and a remedy.
func (c *Client) explainFailure(err error) error { return c.explainFailureOn(runtime.GOOS, err) }

func (c *Client) explainFailureOn(goos string, err error) error {
	if explained, ok := errors.AsType[*overlay.Error](err); ok {
		return explained
	}

	switch {
	case goos != "linux" && c.socket == DefaultSocket: // another path may be a forwarded socket
		return overlay.Errorf(overlay.Unavailable,
			"%w, which runs only on Linux; select a host with `-H ssh://USER@HOST`, or save one with `heddle context create` and `heddle context use`", ErrNoDaemon)
	case errors.Is(err, fs.ErrPermission):
		hint := "or set socket-group in /etc/heddle/heddle.toml to a group, whose members then"
		if group := groupOf(c.socket); group != "" {
			hint = "or as a member of the group " + group + ", whose members"
		}
		return overlay.Errorf(overlay.Denied,
			"permission denied on the daemon's socket %s; run this command as root, %s have full control of the cluster",
			c.socket, hint)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return overlay.Errorf(overlay.Unavailable,
			"%w at %s; start it with `systemctl start heddle`, or manually with `heddle daemon`", ErrNoDaemon, c.socket)
	}
	return overlay.Errorf(overlay.Unavailable, "request to the daemon on %s failed: %w",
		cmp.Or(c.socket, "the remote host"), err)
}

// Init creates a cluster with this node as its first manager.
func (c *Client) Init(ctx context.Context, r overlay.InitRequest) (overlay.MemberReply, error) {
	return initCall.Ask(ctx, c.Client, calls.To{}, r)
}

// Join joins this node to a cluster.
func (c *Client) Join(ctx context.Context, r overlay.JoinRequest) (overlay.MemberReply, error) {
	return joinCall.Ask(ctx, c.Client, calls.To{}, r)
}

// Leave removes this node from its cluster.
func (c *Client) Leave(ctx context.Context, r LeaveRequest) error {
	_, err := leaveCall.Ask(ctx, c.Client, calls.To{}, r)
	return err
}

// Recover makes the manager on this node force a new single-manager cluster after quorum is
// permanently lost.
func (c *Client) Recover(
	ctx context.Context, r overlay.RecoverRequest,
) (overlay.Recovery, error) {
	return recoverCall.Ask(ctx, c.Client, calls.To{}, r)
}

// Restore restores a cluster from a backup, with this node as its only manager.
func (c *Client) Restore(
	ctx context.Context, r overlay.RestoreRequest,
) (overlay.Recovery, error) {
	return restoreCall.Ask(ctx, c.Client, calls.To{}, r)
}

// Unlock unlocks this manager after a restart with autolock enabled.
func (c *Client) Unlock(ctx context.Context, r UnlockRequest) error {
	_, err := unlockCall.Ask(ctx, c.Client, calls.To{}, r)
	return err
}

// Doctor runs the diagnostic checks on this node.
func (c *Client) Doctor(ctx context.Context) (overlay.Diagnosis, error) {
	return doctorCall.Ask(ctx, c.Client, calls.To{}, calls.None{})
}

// DoctorOf runs the diagnostic checks on the node that ref names, or on all nodes if ref is empty.
func (c *Client) DoctorOf(ctx context.Context, ref string) ([]overlay.Diagnosis, error) {
	q := url.Values{}
	if ref != "" {
		q.Set("node", ref)
	}
	return doctorAllCall.Ask(ctx, c.Client, calls.To{Query: q}, calls.None{})
}

// Status returns this node's status. It does not need a manager. If the daemon is too old, it returns both
// the error and the status, which then has the outage upgrade-required.
func (c *Client) Status(ctx context.Context) (overlay.Status, error) {
	s, err := statusCall.Ask(ctx, c.Client, calls.To{}, calls.None{})
	if overlay.HasCode(err, overlay.CodeTooOld) {
		return c.statusOfOldDaemon(ctx, err)
	}
	return s, err
}

// Attach attaches a workload to a network. It returns once the interface is up.
func (c *Client) Attach(ctx context.Context, r overlay.AttachRequest) (overlay.AttachReply, error) {
	return attachCall.Ask(ctx, c.Client, calls.To{}, r)
}

// Detach detaches a workload from one network, or from all.
func (c *Client) Detach(ctx context.Context, r overlay.DetachRequest) (overlay.DetachReply, error) {
	return detachCall.Ask(ctx, c.Client, calls.To{}, r)
}

// Resolve resolves a DNS name in a network. It does not need a manager.
func (c *Client) Resolve(
	ctx context.Context, r overlay.ResolveRequest,
) (overlay.ResolveReply, error) {
	q := url.Values{"name": {r.Name}, "network": {r.Network}}
	return resolveCall.Ask(ctx, c.Client, calls.To{Query: q}, calls.None{})
}

// RotateKeys rotates this node's WireGuard keys. It returns once the peers use the new ones.
func (c *Client) RotateKeys(ctx context.Context) error {
	_, err := rotateKeysCall.Ask(ctx, c.Client, calls.To{}, struct{}{})
	return err
}

// Traffic returns traffic statistics for this node's workloads. On a manager, it includes all
// reachable nodes.
func (c *Client) Traffic(ctx context.Context) ([]traffic.Reading, error) {
	return trafficCall.Ask(ctx, c.Client, calls.To{}, calls.None{})
}

// Copy returns the node's cached view of the cluster. It does not need a manager.
func (c *Client) Copy(ctx context.Context) (overlay.Copy, error) {
	cached, err := copyCall.Ask(ctx, c.Client, calls.To{}, calls.None{})
	if err == nil && c.Stale != nil {
		c.Stale(cached)
	}
	return cached, err
}

// Endpoints lists the cluster's endpoints, or only this node's if localOnly is set, which does not
// need a manager. Like Networks, it may return both a partial list and an error.
func (c *Client) Endpoints(ctx context.Context, localOnly bool) ([]overlay.Endpoint, error) {
	switch {
	case localOnly:
		return c.Client.Endpoints(calls.WithView(ctx, calls.View{Local: true}))
	case c.Stale != nil:
		cached, err := c.Copy(ctx)
		return cached.Endpoints, err
	}
	return withLocalFallback(ctx, c.Client.Endpoints)
}

// Networks lists the cluster's networks and this node's node-local networks. If no manager is
// reachable or the node is not in a cluster, it returns the node-local networks together with an
// error.
func (c *Client) Networks(ctx context.Context) ([]overlay.NetworkRow, error) {
	if c.Stale != nil {
		cached, err := c.Copy(ctx)
		return cached.Networks, err
	}
	return withLocalFallback(ctx, c.Client.Networks)
}

// withLocalFallback calls list. If the cluster is unavailable, it returns the node-local results
// together with the error.
func withLocalFallback[T any](ctx context.Context, list func(context.Context) ([]T, error)) ([]T, error) {
	rows, err := list(ctx)
	kind := overlay.KindOf(err)
	if kind != overlay.Unavailable && kind != overlay.NotMember {
		return rows, err
	}

	localRows, localErr := list(calls.WithView(ctx, calls.View{Own: true}))
	if localErr == nil && len(localRows) > 0 {
		err = overlay.Errorf(kind, "%w; listing node-local networks and endpoints only", err)
	}
	return localRows, err
}

// Network returns the network with the given name, ID or ID prefix.
func (c *Client) Network(ctx context.Context, ref string) (row overlay.NetworkRow, err error) {
	if c.Stale == nil {
		return c.Client.Network(ctx, ref)
	}

	cached, err := c.Copy(ctx)
	if err != nil {
		return row, err
	}
	return overlay.Find("network", ref, cached.Networks,
		func(n overlay.NetworkRow) (id, name string) { return string(n.ID), n.Name })
}

// Services lists the cluster's services.
func (c *Client) Services(ctx context.Context) ([]overlay.ServiceRow, error) {
	if c.Stale == nil {
		return c.Client.Services(ctx)
	}
	cached, err := c.Copy(ctx)
	return cached.Services, err
}

// Service returns one service. See [overlay.FindService] for the forms of ref.
func (c *Client) Service(ctx context.Context, ref string) (row overlay.ServiceRow, err error) {
	if c.Stale == nil {
		return c.Client.Service(ctx, ref)
	}

	cached, err := c.Copy(ctx)
	if err != nil {
		return row, err
	}
	return overlay.FindService(ref, cached.Services, overlay.ServiceRow.ServiceName)
}

// Nodes lists the cluster's nodes.
func (c *Client) Nodes(ctx context.Context) ([]overlay.NodeRow, error) {
	if c.Stale == nil {
		return c.Client.Nodes(ctx)
	}
	cached, err := c.Copy(ctx)
	return cached.Nodes, err
}
