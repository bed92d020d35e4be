package rpc

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/internal/wake"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

const (
	// RequestTimeout is the total time for a request, across all managers.
	RequestTimeout = 4500 * time.Millisecond

	dialTimeout   = 2 * time.Second
	minRetryDelay = 50 * time.Millisecond // between rounds over the managers
	maxRetryDelay = 400 * time.Millisecond

	// maxIdleConns is the number of connections kept open per node. Each concurrent request beyond
	// that needs a TLS handshake, which costs several times as much as a write.
	maxIdleConns = 128
)

// Manager is a manager's ID and control address.
type Manager struct {
	ID      overlay.NodeID
	Control netip.AddrPort
}

// Managers returns the managers in the cluster state.
func Managers(state *overlay.ClusterState) []Manager {
	var managers []Manager
	for _, n := range state.Managers() {
		managers = append(managers, Manager{ID: n.ID, Control: n.Control})
	}
	return managers
}

// Client sends requests to the managers, preferring the one that responded last. It is safe for
// concurrent use. Only the goroutines of idle connections outlive a call; Close stops them.
type Client struct {
	// Where optionally returns addresses that are newer than those in the cluster state. Set it
	// before first use.
	Where func(overlay.NodeID) (netip.AddrPort, bool)
	// Dial optionally connects by other routes than the address. Set it before first use.
	Dial Dialer
	// IsLeader optionally reports whether this node is the leader, in which case it is tried first.
	// Set it before first use.
	IsLeader func() bool
	// Latency optionally extends RequestTimeout. Set it before first use.
	Latency Latency

	self       overlay.NodeID
	transport  *http.Transport
	ownHandler atomic.Pointer[Handler] // see SetOwn
	lastAnswer atomic.Pointer[Answer]  // set before responded is sent
	responded  wake.Signal             // sent when a manager responds; read by the Watcher

	mu       sync.Mutex
	managers []Manager // in order of preference
	// waited is the total time spent waiting for each manager since it last responded. It
	// accumulates across requests, so that callers with short deadlines still get past a hung
	// manager.
	waited     map[overlay.NodeID]time.Duration
	candidates []Manager // possible managers; see Remembered
}

// NewClient returns a client with the credentials of node self. It does not connect.
func NewClient(self overlay.NodeID, cred *pki.Credentials, managers []Manager) *Client {
	c := &Client{self: self, responded: wake.New(), waited: map[overlay.NodeID]time.Duration{}}
	c.SetManagers(managers)
	c.transport = newTransport(cred.ForManager, c.address, &c.Dial, c.Latency.dialTime)
	return c
}

// Dialer opens an unauthenticated stream to a node's control port, which was last known to be at an
// address. A nil Dialer connects to that address.
type Dialer func(context.Context, overlay.NodeID, netip.AddrPort) (net.Conn, error)

// dialTLS opens a stream and authenticates the node at its other end.
func (d Dialer) dialTLS(ctx context.Context, id overlay.NodeID, at netip.AddrPort, config *tls.Config) (net.Conn, error) {
	if d == nil {
		d = dialAddress
	}

	raw, err := d(ctx, id, at)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, err
	}
	return conn, nil
}

func dialAddress(ctx context.Context, _ overlay.NodeID, at netip.AddrPort) (net.Conn, error) {
	if overlay.IsRelayedAddr(at.Addr()) {
		return nil, errors.New("the node is behind NAT, and no relay is available")
	}
	return new(net.Dialer).DialContext(ctx, "tcp", at.String())
}

// newTransport returns a pooling transport for URLs whose host is the ID of a node. It connects with
// *dial.
func newTransport(
	tlsConfig func(overlay.NodeID) *tls.Config, address func(overlay.NodeID) (netip.AddrPort, bool), dial *Dialer,
	timeout func() time.Duration,
) *http.Transport {
	return &http.Transport{
		MaxIdleConnsPerHost: maxIdleConns,
		IdleConnTimeout:     2 * time.Minute,
		DialTLSContext: func(ctx context.Context, _, hostport string) (net.Conn, error) {
			id := overlay.NodeID(strings.TrimSuffix(hostport, ":443"))
			at, ok := address(id)
			if !ok {
				return nil, errors.New("no known address for node " + id.Short())
			}

			ctx, cancel := context.WithTimeout(ctx, timeout())
			defer cancel()
			return dial.dialTLS(ctx, id, at, tlsConfig(id))
		},
	}
}

func newRequest(
	ctx context.Context, node overlay.NodeID, method, path string, body []byte,
) (*http.Request, error) {
	url := "https://" + string(node) + path
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "malformed request %s %s: %w", method, path, err)
	}
	return req, nil
}

// SetManagers sets the list of managers, keeping the preferred one first if it is still listed.
// Otherwise this node comes last, because a manager that has just joined does not know the leader
// yet.
func (c *Client) SetManagers(managers []Manager) {
	if len(managers) == 0 {
		return // the previous managers may know the new ones
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	managers = slices.Clone(managers)
	if i := indexOfManager(managers, c.self); i >= 0 {
		self := managers[i]
		managers = append(slices.Delete(managers, i, i+1), self)
	}

	if len(c.managers) > 0 {
		preferred := c.managers[0].ID
		if i := indexOfManager(managers, preferred); i > 0 {
			managers[0], managers[i] = managers[i], managers[0]
		}
	}
	c.managers = managers
}

// indexOfManager returns the position of a manager in the list, or -1.
func indexOfManager(managers []Manager, id overlay.NodeID) int {
	return slices.IndexFunc(managers, func(m Manager) bool { return m.ID == id })
}

// Managers returns the managers in the order in which they are tried.
func (c *Client) Managers() []Manager {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.managers)
}

const maxCandidates = 8

// Remembered returns the nodes that most recently introduced themselves as managers, whether or not
// the cluster state lists them. They are the fallback if all known managers were replaced or the
// cluster was restored from a backup.
func (c *Client) Remembered() []Manager {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.candidates)
}

// Remember remembers a node that may be a manager.
func (c *Client) Remember(m Manager) {
	c.mu.Lock()
	defer c.mu.Unlock()
	others := slices.DeleteFunc(c.candidates, func(other Manager) bool { return other.ID == m.ID })
	excess := max(0, len(others)+1-maxCandidates) // the oldest ones make room
	c.candidates = append(others[excess:], m)
}

// prefer moves a manager to the front of the list.
func (c *Client) prefer(id overlay.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := indexOfManager(c.managers, id); i > 0 {
		managers := slices.Clone(c.managers)
		managers[0], managers[i] = managers[i], managers[0]
		c.managers = managers
	}
}

// order returns the managers to try, starting with this node if it is the leader.
func (c *Client) order() []overlay.NodeID {
	var ids []overlay.NodeID
	for _, m := range c.Managers() {
		ids = append(ids, m.ID)
	}

	if i := slices.Index(ids, c.self); i > 0 && c.IsLeader != nil && c.IsLeader() {
		ids = slices.Insert(slices.Delete(ids, i, i+1), 0, c.self)
	}
	return ids
}

// recordAttempt updates the time spent waiting for a manager.
func (c *Client) recordAttempt(a *attempt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if a.err == nil || isResponse(a.err) {
		delete(c.waited, a.manager)
	} else {
		c.waited[a.manager] += time.Since(a.begun)
	}
}

// delayFor returns how long to wait for a manager before also trying the next one.
func (c *Client) delayFor(manager overlay.NodeID) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return hedgeDelay - c.waited[manager]
}

// address returns a manager's control address.
func (c *Client) address(id overlay.NodeID) (netip.AddrPort, bool) {
	if c.Where != nil {
		if at, ok := c.Where(id); ok {
			return at, true
		}
	}

	for _, m := range slices.Concat(c.Managers(), c.Remembered()) {
		if m.ID == id {
			return m.Control, true
		}
	}
	return netip.AddrPort{}, false
}

// Close closes idle connections. Call it after the credentials change too, because a connection
// keeps the role that it was opened with.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

// callClient adapts c to calls.Client.
func (c *Client) callClient() calls.Client { return calls.Client{Send: c.Do} }

// Grant leases addresses of a network to this node. If r.Want is 0, the managers choose how many.
// It is safe to retry.
func (c *Client) Grant(ctx context.Context, r GrantRequest) (GrantReply, error) {
	return grant.Ask(ctx, c.callClient(), calls.To{}, r)
}

// Renew returns id with a new certificate for its current role. The caller must save it, install it
// in the credentials and close the client's idle connections.
func (c *Client) Renew(ctx context.Context, id pki.Identity) (pki.Identity, error) {
	cert, err := renew.Ask(ctx, c.callClient(), calls.To{}, calls.None{})
	if err != nil {
		return id, err
	}
	return id.Joined(cert.Place, cert.Cert, cert.CA, cert.Former...)
}

// Leave removes this node from the cluster, demoting it first if it is a manager. The node must
// have no endpoints, because its addresses are released.
func (c *Client) Leave(ctx context.Context) error {
	_, err := leave.Ask(ctx, c.callClient(), calls.To{}, calls.None{})
	return err
}

// Release returns the addresses in a signed release to the managers.
func (c *Client) Release(ctx context.Context, signed overlay.Signed) (GrantReply, error) {
	return release.Ask(ctx, c.callClient(), calls.To{}, signed)
}

// UpdateSelf changes this node's addresses.
func (c *Client) UpdateSelf(ctx context.Context, a Addresses) (overlay.Node, error) {
	return updateSelf.Ask(ctx, c.callClient(), calls.To{}, a)
}

// ClaimSubnet claims a subnet for a new network, or returns subnets to avoid.
func (c *Client) ClaimSubnet(ctx context.Context, subnet netip.Prefix) (taken []netip.Prefix, _ error) {
	return claimSubnet.Ask(ctx, c.callClient(), calls.To{}, SubnetClaim{Subnet: subnet})
}

// TokenRole returns the role of a join token, even if it is no longer valid. Only its hash is sent.
func (c *Client) TokenRole(ctx context.Context, token pki.Token) (overlay.Role, error) {
	return tokenRole.Ask(ctx, c.callClient(), calls.To{Ref: hex.EncodeToString(token.Hash())}, calls.None{})
}

// SetOwnAvailability drains or activates this node.
func (c *Client) SetOwnAvailability(ctx context.Context, a overlay.Availability) (overlay.Node, error) {
	return ownAvailability.Ask(ctx, c.callClient(), calls.To{}, overlay.AvailabilityRequest{Availability: a})
}

// DrainIfRedundant drains a node unless a service or the quorum depends on it.
func (c *Client) DrainIfRedundant(ctx context.Context, node overlay.NodeID) (overlay.Node, error) {
	r := overlay.AvailabilityRequest{Node: string(node), Availability: overlay.Drain}
	return drainIfRedundant.Ask(ctx, c.callClient(), calls.To{}, r)
}

// ManagerReady tells the leader that this manager is running Raft.
func (c *Client) ManagerReady(ctx context.Context, r Ready) error {
	_, err := managerReady.Ask(ctx, c.callClient(), calls.To{}, r)
	return err
}

// ManagerLostLog tells the leader that this manager has no log. It returns the log index after
// which the manager may become a voter again.
func (c *Client) ManagerLostLog(ctx context.Context) (after uint64, err error) {
	learner, err := lostLog.Ask(ctx, c.callClient(), calls.To{}, calls.None{})
	return learner.After, err
}
