package pki

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"sync/atomic"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// ALPN protocols (RFC 7301) of the control port.
const (
	ALPNJoin = "heddle-join/1" // needs no client certificate
	ALPNAPI  = "heddle-api/1"
	ALPNRaft = "heddle-raft/1" // managers only

	// The two connections between a node and a relay; see package relay.
	ALPNRelay     = "heddle-relay/1"
	ALPNRelayData = "heddle-relay-data/1"
)

// Credentials holds this node's TLS identity. A renewed certificate takes effect at the next
// handshake. It is safe for concurrent use.
type Credentials struct {
	run     string
	revoked func(Subject) bool
	now     func() time.Time
	current atomic.Pointer[active]
}

type active struct {
	*checked
	cert tls.Certificate
}

// NewCredentials returns the credentials of a cluster member. revoked reports whether a certificate
// of this cluster must be rejected; see RevokedBy.
func NewCredentials(
	id Identity, revoked func(Subject) bool, now func() time.Time,
) (*Credentials, error) {
	c := &Credentials{run: rand.Text(), revoked: revoked, now: now}
	return c, c.Set(id)
}

// Set replaces the identity.
func (c *Credentials) Set(id Identity) error {
	ck, err := id.check()
	if err != nil {
		return err
	}
	if !id.Member() {
		return overlay.Errorf(overlay.NotMember, "this node is not in a cluster")
	}
	c.current.Store(&active{
		ck, tls.Certificate{
			Certificate: append([][]byte{id.Cert, id.CA}, id.Former...),
			PrivateKey:  id.Key, Leaf: ck.leaf,
		},
	})
	return nil
}

// Identity returns the current identity.
func (c *Credentials) Identity() Identity { return c.current.Load().Identity }

// Subject returns the subject of this node's certificate.
func (c *Credentials) Subject() Subject { return c.current.Load().subject }

// Expires returns when this node's certificate and its CA expire.
func (c *Credentials) Expires() (own, ca time.Time) {
	now := c.current.Load()
	return now.leaf.NotAfter, now.ca.NotAfter
}

// Run returns a random ID for this set of credentials. It distinguishes the node from a clone with
// the same identity.
func (c *Credentials) Run() string { return c.run }

// Now returns the current time on this node's clock.
func (c *Credentials) Now() time.Time { return c.now() }

// NeedsRenewal reports whether this node's certificate is due for renewal.
func (c *Credentials) NeedsRenewal() bool { return NeedsRenewal(c.current.Load().leaf, c.now()) }

// Member reports whether s is a current member of the cluster.
func (c *Credentials) Member(s Subject) bool { return !c.revoked(s.as(false)) }

// Manager reports whether s is a current manager.
func (c *Credentials) Manager(s Subject) bool { return s.Role == overlay.Manager && !c.revoked(s) }

// rules are the requirements on a peer, in addition to a certificate from this cluster.
type rules struct {
	node    overlay.NodeID // "" accepts any node
	manager bool
	epoch   bool // require the same epoch
	dates   bool
	removed bool // accept revoked certificates; the handler must check again
}

func (c *Credentials) check(cs tls.ConnectionState, r rules) error {
	me := c.current.Load()
	s, err := c.PeerSubject(cs)
	if err != nil {
		return err
	}
	var outdated error
	if r.dates {
		outdated = checkDates(cs.PeerCertificates[0], c.now())
		s.Outdated = s.Outdated || outdated != nil
	}
	switch {
	case s.Cluster != me.Cluster:
		return overlay.Errorf(overlay.Denied, "node %s belongs to another cluster", s.Node.Short())
	case r.node != "" && s.Node != r.node:
		return overlay.Errorf(overlay.Denied, "connected to node %s, but expected node %s",
			s.Node.Short(), r.node.Short())
	case r.manager && s.Role != overlay.Manager:
		return overlay.Errorf(overlay.Denied, "node %s is not a manager", s.Node.Short())
	case r.epoch && s.Epoch != me.subject.Epoch:
		return overlay.Errorf(overlay.Denied,
			"node %s is in cluster epoch %d, but this node is in epoch %d", s.Node.Short(), s.Epoch,
			me.subject.Epoch)
	case !r.removed && c.revoked(s.as(r.manager)):
		return cmp.Or(outdated, overlay.Errorf(overlay.Denied,
			"the certificate of node %s is revoked", s.Node.Short()))
	}
	return nil
}

// as returns s as a worker unless the manager role is required, because a demoted manager is still
// a member.
func (s Subject) as(manager bool) Subject {
	if !manager {
		s.Role = overlay.Worker
	}
	return s
}

func (c *Credentials) verifier(r rules) func(tls.ConnectionState) error {
	return func(cs tls.ConnectionState) error {
		if cs.NegotiatedProtocol == "" {
			return overlay.Errorf(overlay.Denied, "no ALPN protocol was negotiated")
		}
		return c.check(cs, r)
	}
}

func (c *Credentials) own() *tls.Certificate { return &c.current.Load().cert }

func (c *Credentials) server(r *rules, alpns ...string) *tls.Config {
	t := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             alpns,
		SessionTicketsDisabled: true,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return c.own(), nil
		},
	}
	if r != nil {
		t.ClientAuth = tls.RequireAnyClientCert
		t.VerifyConnection = c.verifier(*r)
	}
	return t
}

func (c *Credentials) client(r rules, alpns ...string) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             alpns,
		SessionTicketsDisabled: true,
		InsecureSkipVerify:     true, // VerifyConnection applies the cluster's own rules
		VerifyConnection:       c.verifier(r),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return c.own(), nil
		},
	}
}

// Control returns the server configuration for the control port. serves reports whether a protocol
// currently has a listener. The API accepts removed nodes, so that its handler can tell them of
// their removal.
func (c *Credentials) Control(serves func(alpn string) bool) *tls.Config {
	configs := map[string]*tls.Config{
		ALPNJoin: c.server(nil, ALPNJoin),
		ALPNAPI:  c.server(&rules{removed: true}, ALPNAPI),
		ALPNRaft: c.server(&rules{manager: true, epoch: true}, ALPNRaft),

		ALPNRelay:     c.PeerServer(ALPNRelay),
		ALPNRelayData: c.PeerServer(ALPNRelayData),
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			for _, p := range h.SupportedProtos {
				if t := configs[p]; t != nil && serves(p) {
					return t, nil
				}
			}
			// Fail the handshake with "no application protocol".
			return c.server(&rules{manager: true}, "heddle-none"), nil
		},
	}
}

// ForManager returns the client configuration for a manager's API. If node is "", any manager is
// accepted. Dates are checked only for managers that are not in the cluster state; see RevokedBy.
func (c *Credentials) ForManager(node overlay.NodeID) *tls.Config {
	return c.client(rules{node: node, manager: true, dates: true}, ALPNAPI)
}

// ForNode returns the client configuration for the API of a node of any role.
func (c *Credentials) ForNode(node overlay.NodeID) *tls.Config {
	return c.client(rules{node: node}, ALPNAPI)
}

// ForRaft returns the client configuration for Raft. It ignores dates, because managers whose
// certificates all expired while they were down must form a quorum before they can renew them.
func (c *Credentials) ForRaft(node overlay.NodeID) *tls.Config {
	return c.client(rules{node: node, manager: true, epoch: true}, ALPNRaft)
}

// PeerServer returns the server configuration for node-to-node connections. It accepts any node
// that has not been removed, regardless of dates. See Peer.
func (c *Credentials) PeerServer(alpns ...string) *tls.Config {
	return c.server(&rules{}, alpns...)
}

// PeerClient returns the client configuration for node-to-node connections.
func (c *Credentials) PeerClient(node overlay.NodeID, alpns ...string) *tls.Config {
	return c.client(rules{node: node}, alpns...)
}

// ForJoin returns the client configuration for a joining node. It trusts only the CA with the
// token's digest and that CA's successors.
func ForJoin(ca [sha256.Size]byte, now func() time.Time) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{ALPNJoin},
		InsecureSkipVerify: true, // VerifyConnection verifies the peer
		VerifyConnection: func(cs tls.ConnectionState) error {
			i := slices.IndexFunc(cs.PeerCertificates, func(c *x509.Certificate) bool {
				return Digest(c.Raw) == ca
			})
			if i < 1 {
				return ErrOtherCluster
			}
			root, err := parseCA(cs.PeerCertificates[i].Raw)
			if err != nil {
				return err
			}
			known := successors(root, cs.PeerCertificates[1:])
			s, _, err := verify(cs.PeerCertificates[0], known...)
			if err != nil {
				return err
			}
			if s.Role != overlay.Manager {
				return overlay.Errorf(overlay.Denied, "node %s is not a manager; join through a manager",
					s.Node.Short())
			}
			return checkDates(cs.PeerCertificates[0], now())
		},
	}
}

// ErrOtherCluster means that a manager does not belong to the token's cluster.
var ErrOtherCluster = overlay.Errorf(overlay.Denied,
	"the join token is for another cluster, or predates every CA that this manager knows; create a new one with `heddle token create worker` on the manager")
