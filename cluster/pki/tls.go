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

	"github.com/heddle-net/heddle/internal/tcpconn"
	"github.com/heddle-net/heddle/overlay"
)

// ALPN protocols (RFC 7301) of the control port. Package tcpconn defines those of relays.
const (
	ALPNJoin = "heddle-join/1" // needs no client certificate
	ALPNAPI  = "heddle-api/1"
	ALPNRaft = "heddle-raft/1" // managers only
)

// Credentials holds this node's TLS identity. A renewed certificate takes effect at the next
// handshake. It is safe for concurrent use.
type Credentials struct {
	run     string
	revoked func(Subject) bool
	now     func() time.Time
	current atomic.Pointer[activeIdentity]
}

// activeIdentity is an identity with the certificate chain that handshakes present.
type activeIdentity struct {
	*parsedIdentity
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
	parsed, err := id.check()
	if err != nil {
		return err
	}
	if !id.Member() {
		return overlay.Errorf(overlay.NotMember, "this node is not in a cluster")
	}

	cert := tls.Certificate{
		Certificate: append([][]byte{id.Cert, id.CA}, id.Former...),
		PrivateKey:  id.Key,
		Leaf:        parsed.leaf,
	}
	c.current.Store(&activeIdentity{parsedIdentity: parsed, cert: cert})
	return nil
}

// Identity returns the current identity.
func (c *Credentials) Identity() Identity { return c.current.Load().Identity }

// Subject returns the subject of this node's certificate.
func (c *Credentials) Subject() Subject { return c.current.Load().subject }

// Expires returns when this node's certificate and its CA expire.
func (c *Credentials) Expires() (own, ca time.Time) {
	current := c.current.Load()
	return current.leaf.NotAfter, current.ca.NotAfter
}

// Run returns a random ID for this set of credentials. It distinguishes the node from a clone with
// the same identity.
func (c *Credentials) Run() string { return c.run }

// Now returns the current time on this node's clock.
func (c *Credentials) Now() time.Time { return c.now() }

// NeedsRenewal reports whether this node's certificate is due for renewal.
func (c *Credentials) NeedsRenewal() bool { return NeedsRenewal(c.current.Load().leaf, c.now()) }

// Member reports whether s is a current member of the cluster.
func (c *Credentials) Member(s Subject) bool { return !c.revoked(s.asWorker()) }

// Manager reports whether s is a current manager.
func (c *Credentials) Manager(s Subject) bool { return s.Role == overlay.Manager && !c.revoked(s) }

// peerRules are the requirements on a peer, in addition to a certificate from this cluster.
type peerRules struct {
	node         overlay.NodeID // "" accepts any node
	manager      bool
	sameEpoch    bool
	checkDates   bool
	allowRevoked bool // the handler must then check for revocation itself
}

// check returns an error unless the peer has a certificate of this cluster that satisfies the rules.
func (c *Credentials) check(cs tls.ConnectionState, rules peerRules) error {
	self := c.current.Load()
	peer, err := c.PeerSubject(cs)
	if err != nil {
		return err
	}

	var datesErr error
	if rules.checkDates {
		datesErr = checkDates(cs.PeerCertificates[0], c.now())
		peer.Outdated = peer.Outdated || datesErr != nil
	}
	if !rules.manager {
		peer = peer.asWorker()
	}

	switch {
	case peer.Cluster != self.Cluster:
		return overlay.Errorf(overlay.Denied, "node %s belongs to another cluster", peer.Node.Short())
	case rules.node != "" && peer.Node != rules.node:
		return overlay.Errorf(overlay.Denied, "connected to node %s, but expected node %s",
			peer.Node.Short(), rules.node.Short())
	case rules.manager && peer.Role != overlay.Manager:
		return overlay.Errorf(overlay.Denied, "node %s is not a manager", peer.Node.Short())
	case rules.sameEpoch && peer.Epoch != self.subject.Epoch:
		return overlay.Errorf(overlay.Denied, "node %s is in cluster epoch %d, but this node is in epoch %d",
			peer.Node.Short(), peer.Epoch, self.subject.Epoch)
	case !rules.allowRevoked && c.revoked(peer):
		return cmp.Or(datesErr,
			overlay.Errorf(overlay.Denied, "the certificate of node %s is revoked", peer.Node.Short()))
	}
	return nil
}

// asWorker returns s for a check that does not require the manager role, because a demoted manager
// is still a member.
func (s Subject) asWorker() Subject {
	s.Role = overlay.Worker
	return s
}

func (c *Credentials) verifier(rules peerRules) func(tls.ConnectionState) error {
	return func(cs tls.ConnectionState) error {
		if cs.NegotiatedProtocol == "" {
			return overlay.Errorf(overlay.Denied, "no ALPN protocol was negotiated")
		}
		return c.check(cs, rules)
	}
}

func (c *Credentials) certificate() *tls.Certificate { return &c.current.Load().cert }

// server returns a server configuration. If rules is nil, it requests no client certificate.
func (c *Credentials) server(rules *peerRules, alpns ...string) *tls.Config {
	config := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             alpns,
		SessionTicketsDisabled: true,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return c.certificate(), nil
		},
	}
	if rules != nil {
		config.ClientAuth = tls.RequireAnyClientCert
		config.VerifyConnection = c.verifier(*rules)
	}
	return config
}

func (c *Credentials) client(rules peerRules, alpns ...string) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             alpns,
		SessionTicketsDisabled: true,
		InsecureSkipVerify:     true, // VerifyConnection applies the cluster's own rules
		VerifyConnection:       c.verifier(rules),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return c.certificate(), nil
		},
	}
}

// Control returns the server configuration for the control port. serves reports whether a protocol
// currently has a listener. The API accepts removed nodes, so that its handler can tell them of
// their removal.
func (c *Credentials) Control(serves func(alpn string) bool) *tls.Config {
	configs := map[string]*tls.Config{
		ALPNJoin: c.server(nil, ALPNJoin),
		ALPNAPI:  c.server(&peerRules{allowRevoked: true}, ALPNAPI),
		ALPNRaft: c.server(&peerRules{manager: true, sameEpoch: true}, ALPNRaft),

		tcpconn.ALPNRelay:     c.PeerServer(tcpconn.ALPNRelay),
		tcpconn.ALPNRelayData: c.PeerServer(tcpconn.ALPNRelayData),
	}

	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			for _, alpn := range hello.SupportedProtos {
				if config := configs[alpn]; config != nil && serves(alpn) {
					return config, nil
				}
			}
			// Fail the handshake with "no application protocol".
			return c.server(&peerRules{manager: true}, "heddle-none"), nil
		},
	}
}

// ForManager returns the client configuration for a manager's API. If node is "", any manager is
// accepted. Dates are checked only for managers that are not in the cluster state; see RevokedBy.
func (c *Credentials) ForManager(node overlay.NodeID) *tls.Config {
	return c.client(peerRules{node: node, manager: true, checkDates: true}, ALPNAPI)
}

// ForNode returns the client configuration for the API of a node of any role.
func (c *Credentials) ForNode(node overlay.NodeID) *tls.Config {
	return c.client(peerRules{node: node}, ALPNAPI)
}

// ForRaft returns the client configuration for Raft. It ignores dates, because managers whose
// certificates all expired while they were down must form a quorum before they can renew them.
func (c *Credentials) ForRaft(node overlay.NodeID) *tls.Config {
	return c.client(peerRules{node: node, manager: true, sameEpoch: true}, ALPNRaft)
}

// PeerServer returns the server configuration for node-to-node connections. It accepts any node
// that has not been removed, regardless of dates. See Peer.
func (c *Credentials) PeerServer(alpns ...string) *tls.Config {
	return c.server(&peerRules{}, alpns...)
}

// PeerClient returns the client configuration for node-to-node connections.
func (c *Credentials) PeerClient(node overlay.NodeID, alpns ...string) *tls.Config {
	return c.client(peerRules{node: node}, alpns...)
}

// ForJoin returns the client configuration for a joining node. It trusts only the CA with the
// token's digest and that CA's successors.
func ForJoin(ca [sha256.Size]byte, now func() time.Time) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{ALPNJoin},
		InsecureSkipVerify: true, // VerifyConnection verifies the peer
		VerifyConnection: func(cs tls.ConnectionState) error {
			return verifyJoinManager(cs.PeerCertificates, ca, now)
		},
	}
}

// verifyJoinManager checks that a chain belongs to a manager under the CA with the given digest.
func verifyJoinManager(chain []*x509.Certificate, ca [sha256.Size]byte, now func() time.Time) error {
	i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return Digest(c.Raw) == ca })
	if i < 1 { // the first certificate is the manager's own
		return ErrOtherCluster
	}
	root, err := parseCA(chain[i].Raw)
	if err != nil {
		return err
	}

	subject, _, err := verify(chain[0], successors(root, chain[1:])...)
	if err != nil {
		return err
	}
	if subject.Role != overlay.Manager {
		return overlay.Errorf(overlay.Denied,
			"node %s is not a manager; join through a manager", subject.Node.Short())
	}
	return checkDates(chain[0], now())
}

// ErrOtherCluster means that a manager does not belong to the token's cluster.
var ErrOtherCluster = overlay.Errorf(overlay.Denied,
	"the join token is for another cluster, or predates every CA that this manager knows; create a new one with `heddle token create worker` on the manager")
