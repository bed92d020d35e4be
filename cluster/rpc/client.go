package rpc

import (
	"bytes"
	"context"
	"crypto/tls"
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
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls"
)

const (
	// Patience is how long a request is tried, over all managers, before it fails.
	Patience = 4500 * time.Millisecond

	dialTimeout = 2 * time.Second
	pauseMin    = 50 * time.Millisecond // between two rounds over the managers
	pauseMax    = 400 * time.Millisecond

	// keptConnections to one node serve as many requests at a time. Each further one pays for a
	// handshake, which costs several times as much as a write.
	keptConnections = 128
)

// Manager is where a manager answers.
type Manager struct {
	ID      overlay.NodeID
	Control netip.AddrPort
}

// Managers are the managers that the facts name.
func Managers(f *overlay.Facts) []Manager {
	var out []Manager
	for _, n := range f.Managers() {
		out = append(out, Manager{n.ID, n.Control})
	}
	return out
}

// Client asks the managers: the one that answered last as long as it does, then the others. It
// is safe for concurrent use. It starts no goroutine that outlives its calls but those of its
// idle connections; Close ends them.
type Client struct {
	// Where, if set, knows newer addresses than the managers' rows. Set it before the first call.
	Where func(overlay.NodeID) (netip.AddrPort, bool)
	// Leads, if set, says whether this node leads the managers: it is asked first then. Set it
	// before the first call.
	Leads func() bool

	self  overlay.NodeID
	trans *http.Transport
	own   atomic.Pointer[Handler] // see SetOwn

	mu       sync.Mutex
	managers []Manager // the first is asked first
	// waited is how long requests have waited for a manager since it answered last. It outlives
	// them: who gives up early does not begin anew.
	waited map[overlay.NodeID]time.Duration
	met    []Manager // who may be one beside those: see Met
}

// NewClient makes a client with the credentials of node self. It does not connect.
func NewClient(self overlay.NodeID, cred *pki.Credentials, managers []Manager) *Client {
	c := &Client{self: self, waited: map[overlay.NodeID]time.Duration{}}
	c.SetManagers(managers)
	c.trans = newTransport(cred.ForManager, c.address)
	return c
}

// newTransport connects to nodes by ID: a URL's host is NODE. Connections are kept.
func newTransport(
	client func(overlay.NodeID) *tls.Config, address func(overlay.NodeID) (netip.AddrPort, bool),
) *http.Transport {
	return &http.Transport{
		MaxIdleConnsPerHost: keptConnections,
		IdleConnTimeout:     2 * time.Minute,
		DialTLSContext: func(ctx context.Context, _, hostport string) (net.Conn, error) {
			id := overlay.NodeID(strings.TrimSuffix(hostport, ":443"))
			at, ok := address(id)
			if !ok {
				return nil, errors.New("no address is known of node " + id.Short())
			}
			ctx, cancel := context.WithTimeout(ctx, dialTimeout)
			defer cancel()
			d := tls.Dialer{Config: client(id)}
			return d.DialContext(ctx, "tcp", at.String())
		},
	}
}

func newRequest(
	ctx context.Context, node overlay.NodeID, method, path string, body []byte,
) (*http.Request, error) {
	url := "https://" + string(node) + path
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, overlay.Errorf(overlay.Invalid,
			"malformed request %s %s: %w", method, path, err)
	}
	return req, nil
}

// SetManagers says which managers there are. The one in use stays in use if it is among them.
// This node comes last: a manager that has just joined waits for a leader whom the others know.
func (c *Client) SetManagers(m []Manager) {
	if len(m) == 0 {
		return // the old ones may know more
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	m = slices.Clone(m)
	if i := slices.IndexFunc(m, func(m Manager) bool { return m.ID == c.self }); i >= 0 {
		self := m[i]
		m = append(slices.Delete(m, i, i+1), self)
	}
	if len(c.managers) > 0 {
		used := c.managers[0].ID
		if i := slices.IndexFunc(m, func(m Manager) bool { return m.ID == used }); i > 0 {
			m[0], m[i] = m[i], m[0]
		}
	}
	c.managers = m
}

// Managers are the managers in the order in which they are asked.
func (c *Client) Managers() []Manager {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.managers)
}

const maxMet = 8

// Met are the last nodes that were met as managers, whether or not the facts name them. They are
// asked for facts where none answers that these name: all were replaced, or the cluster was
// restored from a backup.
func (c *Client) Met() []Manager {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.met)
}

// Meet remembers a node that may be a manager.
func (c *Client) Meet(m Manager) {
	c.mu.Lock()
	defer c.mu.Unlock()
	others := slices.DeleteFunc(c.met, func(o Manager) bool { return o.ID == m.ID })
	c.met = append(others[max(0, len(others)-maxMet+1):], m)
}

// prefer makes a manager the one that is asked first.
func (c *Client) prefer(id overlay.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.IndexFunc(c.managers, func(m Manager) bool { return m.ID == id }); i > 0 {
		m := slices.Clone(c.managers)
		m[0], m[i] = m[i], m[0]
		c.managers = m
	}
}

// order is whom to ask, one after the other.
func (c *Client) order() []overlay.NodeID {
	var out []overlay.NodeID
	for _, m := range c.Managers() {
		out = append(out, m.ID)
	}
	if i := slices.Index(out, c.self); i > 0 && c.Leads != nil && c.Leads() {
		out = slices.Insert(slices.Delete(out, i, i+1), 0, c.self)
	}
	return out
}

// learn keeps how a manager did.
func (c *Client) learn(t *try) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.err == nil || answered(t.err) {
		delete(c.waited, t.manager)
	} else {
		c.waited[t.manager] += time.Since(t.begun)
	}
}

// patience is how long to wait for a manager before the next one is asked, too.
func (c *Client) patience(m overlay.NodeID) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slow - c.waited[m]
}

func (c *Client) address(id overlay.NodeID) (netip.AddrPort, bool) {
	if c.Where != nil {
		if at, ok := c.Where(id); ok {
			return at, true
		}
	}
	for _, m := range slices.Concat(c.Managers(), c.Met()) {
		if m.ID == id {
			return m.Control, true
		}
	}
	return netip.AddrPort{}, false
}

// Close closes idle connections. Call it, too, after the credentials have changed: a
// connection keeps the role that it was opened with.
func (c *Client) Close() { c.trans.CloseIdleConnections() }

// asked is the client for calls.
func (c *Client) asked() calls.Client { return calls.Client{Send: c.Do} }

// Grant leases addresses of a network to this node: Want more of each family (0 leaves the
// number to the managers), and those named. It is safe to repeat.
func (c *Client) Grant(ctx context.Context, r GrantRequest) (GrantReply, error) {
	return grant.Ask(ctx, c.asked(), calls.To{}, r)
}

// Renew gives an identity the certificate that its row asks for. The caller saves it, gives it to
// the credentials, and closes the client's idle connections.
func (c *Client) Renew(ctx context.Context, id pki.Identity) (pki.Identity, error) {
	cert, err := renew.Ask(ctx, c.asked(), calls.To{}, calls.None{})
	if err != nil {
		return id, err
	}
	return id.Joined(cert.Place, cert.Cert, cert.CA, cert.Former...)
}

// Leave takes this node out of the cluster, demoting it first if it is a manager. Its
// endpoints must be gone: its addresses are free at once.
func (c *Client) Leave(ctx context.Context) error {
	_, err := leave.Ask(ctx, c.asked(), calls.To{}, calls.None{})
	return err
}

// Release gives addresses of this node's lease back, by its signed release.
func (c *Client) Release(ctx context.Context, s overlay.Signed) (GrantReply, error) {
	return release.Ask(ctx, c.asked(), calls.To{}, s)
}

// UpdateSelf changes where this node answers.
func (c *Client) UpdateSelf(ctx context.Context, a Addresses) (overlay.Node, error) {
	return updateSelf.Ask(ctx, c.asked(), calls.To{}, a)
}

// ManagerReady says that this node, which has the manager role, runs Raft.
func (c *Client) ManagerReady(ctx context.Context, r Ready) error {
	_, err := ready.Ask(ctx, c.asked(), calls.To{}, r)
	return err
}

// ManagerForgot says that this node, which has the manager role, has no log. It may have a vote
// again from what comes after the entry.
func (c *Client) ManagerForgot(ctx context.Context) (after uint64, err error) {
	l, err := forgotLog.Ask(ctx, c.asked(), calls.To{}, calls.None{})
	return l.After, err
}
