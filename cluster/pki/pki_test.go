package pki

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

var now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

type cluster struct {
	t  *testing.T
	ca CA
	overlay.Place
	revoked map[overlay.NodeID]bool
}

func newCluster(t *testing.T, name string) *cluster {
	ca, err := NewCA(name, now)
	if err != nil {
		t.Fatal(err)
	}
	return &cluster{t, ca, overlay.Place{Cluster: name, Epoch: 1}, map[overlay.NodeID]bool{}}
}

// node returns the credentials of a member whose certificate was signed at the given time.
func (c *cluster) node(role overlay.Role, epoch uint64, signed time.Time) *Credentials {
	id, err := NewIdentity()
	if err != nil {
		c.t.Fatal(err)
	}
	p := overlay.Place{Cluster: c.Cluster, Epoch: epoch}
	der, err := c.ca.Sign(Subject{Place: p, Node: id.Node, Role: role}, id.Public(), signed)
	if err != nil {
		c.t.Fatal(err)
	}
	if id, err = id.Joined(p, der, c.ca.Cert.Raw); err != nil {
		c.t.Fatal(err)
	}
	cr, err := NewCredentials(id, func(s Subject) bool { return s.Outdated || c.revoked[s.Node] }, func() time.Time { return now })
	if err != nil {
		c.t.Fatal(err)
	}
	return cr
}

// handshake connects and returns the subject that the server saw and each side's error.
func handshake(server, client *tls.Config) (seen Subject, serverErr, clientErr error) {
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	deadline := time.Now().Add(5 * time.Second)
	_ = a.SetDeadline(deadline)
	_ = b.SetDeadline(deadline)
	done := make(chan error, 1)
	s := tls.Server(a, server)
	go func() {
		err := s.Handshake()
		if err != nil {
			a.Close()
		}
		done <- err
	}()
	c := tls.Client(b, client)
	if clientErr = c.Handshake(); clientErr == nil { // in TLS 1.3, the server verifies after the client has finished
		go func() { _, _ = c.Read(make([]byte, 1)) }()
	} else {
		b.Close()
	}
	serverErr = <-done
	if serverErr == nil {
		if leaf, err := leafOf(s.ConnectionState()); err == nil {
			seen, _ = SubjectOf(leaf)
		}
	}
	return seen, serverErr, clientErr
}

func TestTLSAuthorization(t *testing.T) {
	c, other := newCluster(t, "c1"), newCluster(t, "c2")
	impostor := newCluster(t, "c1") // same name, different CA
	m, m2 := c.node(overlay.Manager, 1, now), c.node(overlay.Manager, 1, now)
	w, removedManager := c.node(overlay.Worker, 1, now), c.node(overlay.Manager, 1, now)
	c.revoked[removedManager.Identity().Node] = true
	expired := c.node(overlay.Manager, 1, now.Add(-certLifetime-2*time.Hour))
	justExpired := c.node(overlay.Manager, 1, now.Add(-certLifetime-30*time.Minute))
	future := c.node(overlay.Manager, 1, now.Add(3*time.Hour))
	informed := c.node(overlay.Worker, 1, now) // its cluster state lists all of them
	informed.revoked = func(Subject) bool { return false }
	oldEpoch := c.node(overlay.Manager, 0, now)
	foreign, forged := other.node(overlay.Manager, 1, now), impostor.node(overlay.Manager, 1, now)
	all := func(string) bool { return true }
	id := func(c *Credentials) overlay.NodeID { return c.Identity().Node }
	digest := Digest(c.ca.Cert.Raw)
	clock := func() time.Time { return now }
	for _, tc := range []struct {
		name           string
		server, client *tls.Config
		wantServer     string // part of the error; "" is success
		wantClient     string
	}{
		{"worker connects to a manager", m.Control(all), w.ForManager(""), "", ""},
		{"manager connects to a manager by ID", m.Control(all), m2.ForManager(id(m)), "", ""},
		{"wrong manager responds", m.Control(all), w.ForManager(id(m2)), "bad certificate", "but expected"},
		{"worker responds as a manager", w.Control(all), m.ForManager(""), "bad certificate", "not a manager"},
		{"manager connects to a worker", w.Control(all), m.ForNode(id(w)), "", ""},
		{"manager of another cluster responds", foreign.Control(all), w.ForManager(""), "bad certificate", "another cluster"},
		{"node of another cluster connects", m.Control(all), foreign.ForManager(""), "bad certificate", "another cluster"},
		{"same name, other CA", forged.PeerServer("x/1"), w.PeerClient("", "x/1"), "bad certificate", "another cluster"},
		{"expired manager", expired.Control(all), w.ForManager(""), "bad certificate", "expired"},
		{"expired within the skew", justExpired.Control(all), w.ForManager(""), "", ""},
		{"manager from the future", future.Control(all), w.ForManager(""), "bad certificate", "not valid before"},
		{"expired manager in the cluster state", expired.Control(all), informed.ForManager(""), "", ""},
		{"not yet valid manager in the cluster state", future.Control(all), informed.ForManager(""), "", ""},
		{"expired node connects to a manager", m.Control(all), expired.ForManager(""), "", ""},
		{"removed node reaches the API", m.Control(all), removedManager.ForManager(""), "", ""},
		{"raft between managers", m.Control(all), m2.ForRaft(id(m)), "", ""},
		{"raft with expired managers", expired.Control(all), expired.ForRaft(""), "", ""},
		{"a worker opens raft", m.Control(all), w.ForRaft(id(m)), "not a manager", ""},
		{"a removed manager opens raft", m.Control(all), removedManager.ForRaft(id(m)), "revoked", ""},
		{"raft of an old epoch", m.Control(all), oldEpoch.ForRaft(id(m)), "epoch", "epoch"},
		{"raft to a worker", w.Control(all), m.ForRaft(id(w)), "", "not a manager"},
		{"raft is not served", m.Control(func(p string) bool { return p != ALPNRaft }), m2.ForRaft(""), "protocol", "protocol"},
		{"join", m.Control(all), ForJoin(digest, clock), "", ""},
		{"join with a token of another cluster", foreign.Control(all), ForJoin(digest, clock), "bad certificate", "token is for another cluster"},
		{"join at a worker", w.Control(all), ForJoin(digest, clock), "bad certificate", "not a manager"},
		{"join protocol opens no API", m.Control(all), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{ALPNAPI}}, "certificate", ""},
		{"no protocol named", m.Control(all), &tls.Config{InsecureSkipVerify: true}, "certificate", ""},
		{"TLS 1.2", m.Control(all), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{ALPNJoin}, MaxVersion: tls.VersionTLS12}, "version", "version"},
		{"peers", w.PeerServer("g/1"), m.PeerClient(id(w), "g/1"), "", ""},
		{"peers with expired certificates", expired.PeerServer("g/1"), expired.PeerClient(id(expired), "g/1"), "", ""},
		{"a removed peer", w.PeerServer("g/1"), removedManager.PeerClient(id(w), "g/1"), "revoked", ""},
		{"to a removed peer", removedManager.PeerServer("g/1"), w.PeerClient(id(removedManager), "g/1"), "", "revoked"},
		{"a peer with another's address", w.PeerServer("g/1"), w.PeerClient(id(m), "g/1"), "", "but expected"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			seen, s, c := handshake(tc.server, tc.client)
			if !matches(c, tc.wantClient) {
				t.Errorf("client: %v, want %q", c, tc.wantClient)
			}
			if tc.wantClient == "" && !matches(s, tc.wantServer) {
				t.Errorf("server: %v, want %q", s, tc.wantServer)
			}
			if (tc.wantClient != "" || tc.wantServer != "") && s == nil && c == nil {
				t.Error("the handshake succeeded, want an error")
			}
			if s == nil && c == nil && tc.client.GetClientCertificate != nil && seen.Node == "" {
				t.Error("the server saw no client subject")
			}
		})
	}
}

func matches(err error, want string) bool {
	if want == "" {
		return err == nil
	}
	return err != nil && strings.Contains(err.Error(), want)
}

func TestRevokedBy(t *testing.T) {
	named := func(c string) overlay.NodeID { return overlay.NodeID(strings.Repeat(c, 32)) }
	worker, manager, removed, late := named("a"), named("b"), named("c"), named("d")
	key := func(c string) ed25519.PublicKey { return ed25519.PublicKey(strings.Repeat(c, ed25519.PublicKeySize)) }
	old := &overlay.ClusterState{
		Revision: 10, Removals: map[overlay.NodeID]overlay.Signed{removed: {}},
		Nodes: map[overlay.NodeID]overlay.Node{worker: {Key: key("a"), Role: overlay.Worker}, manager: {Key: key("b"), Role: overlay.Manager}},
	}
	next := &overlay.ClusterState{Revision: 12, Removals: old.Removals, Nodes: maps.Clone(old.Nodes)}
	next.Nodes[late] = overlay.Node{Key: key("d"), Role: overlay.Manager}
	next.Nodes[worker] = overlay.Node{Key: key("a"), Role: overlay.Manager}
	const (
		inTime      = "the new state arrives"
		behind      = "the new state does not arrive"
		unreachable = "no manager is reachable"
	)
	for _, tc := range []struct {
		name     string
		node     overlay.NodeID
		key      string
		role     overlay.Role
		revision uint64
		update   string
		want     bool
	}{
		{"a worker", worker, "a", overlay.Worker, 9, behind, false},
		{"a worker with another key", worker, "x", overlay.Worker, 1 << 60, unreachable, true},
		{"a worker that claims to be a manager", worker, "a", overlay.Manager, 9, unreachable, true},
		{"a worker that was promoted", worker, "a", overlay.Manager, 11, inTime, false},
		{"a worker that claims a promotion", worker, "a", overlay.Manager, 1 << 60, behind, true},
		{"a manager", manager, "b", overlay.Manager, 0, behind, false},
		{"a manager as a member", manager, "b", overlay.Worker, 0, behind, false},
		{"a removed node", removed, "c", overlay.Worker, 1 << 60, unreachable, true},
		{"a node that never joined", late, "d", overlay.Manager, 10, unreachable, true},
		{"a node that has just joined", late, "d", overlay.Manager, 11, inTime, false},
		{"a node that claims to have just joined", named("e"), "e", overlay.Manager, 11, inTime, true},
		{"a node that claims a future revision", late, "d", overlay.Manager, 1 << 60, behind, true},
		{"a manager that joined while this node was offline", late, "d", overlay.Manager, 11, unreachable, false},
	} {
		f := old
		revoked := RevokedBy(func() *overlay.ClusterState { return f }, func(uint64) bool {
			if tc.update == inTime {
				f = next
			}
			return tc.update == unreachable
		})
		if got := revoked(Subject{Node: tc.node, Key: overlay.KeyIDOf(key(tc.key)), Role: tc.role, Revision: tc.revision}); got != tc.want {
			t.Errorf("%s, %s: revoked = %v, want %v", tc.name, tc.update, got, tc.want)
		}
	}
	isolated := RevokedBy(func() *overlay.ClusterState { return old }, func(uint64) bool { return true })
	if isolated(Subject{Node: manager, Key: overlay.KeyIDOf(key("b")), Role: overlay.Manager, Outdated: true}) {
		t.Error("a manager in the cluster state was rejected for its dates")
	}
	if !isolated(Subject{Node: late, Key: overlay.KeyIDOf(key("d")), Role: overlay.Manager, Revision: 11, Outdated: true}) {
		t.Error("an unknown manager with an expired certificate was trusted")
	}
	if RevokedBy(func() *overlay.ClusterState { return nil }, nil)(Subject{}) {
		t.Error("a certificate was revoked before there was any cluster state")
	}
}

func TestRenewal(t *testing.T) {
	c := newCluster(t, "c1")
	cert, _ := x509.ParseCertificate(c.node(overlay.Worker, 1, now).Identity().Cert)
	for after, want := range map[time.Duration]bool{-200 * 24 * time.Hour: true, 0: false, 44 * 24 * time.Hour: false, 46 * 24 * time.Hour: true, 100 * 24 * time.Hour: true} {
		if got := NeedsRenewal(cert, now.Add(after)); got != want {
			t.Errorf("NeedsRenewal after %v = %v, want %v", after, got, want)
		}
	}
	if d := now.Sub(cert.NotBefore); d != time.Hour {
		t.Errorf("certificate is backdated by %v, want 1h", d)
	}
}

func TestSetReplacesCertificate(t *testing.T) {
	c := newCluster(t, "c1")
	m, w := c.node(overlay.Manager, 1, now), c.node(overlay.Worker, 1, now)
	serve := w.Control(func(string) bool { return true })
	if _, _, err := handshake(serve, m.ForManager("")); err == nil {
		t.Fatal("a worker answered as manager")
	}
	id := w.Identity()
	der, err := c.ca.Sign(Subject{Place: c.Place, Node: id.Node, Role: overlay.Manager}, id.Public(), now)
	if err != nil {
		t.Fatal(err)
	}
	if id, err = id.Joined(c.Place, der, id.CA); err != nil {
		t.Fatal(err)
	}
	if err := w.Set(id); err != nil {
		t.Fatal(err)
	}
	if _, _, err := handshake(serve, m.ForManager("")); err != nil {
		t.Fatalf("after promotion: %v", err)
	}
}

func TestIdentityFile(t *testing.T) {
	c := newCluster(t, "c1")
	path := filepath.Join(t.TempDir(), "identity.json")
	if _, err := LoadIdentity(path); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("missing: %v", err)
	}
	id := c.node(overlay.Worker, 1, now).Identity()
	for range 2 { // the second replaces the first
		if err := id.Save(path); err != nil {
			t.Fatal(err)
		}
	}
	got, err := LoadIdentity(path)
	if err != nil || got.Node != id.Node || got.Place != id.Place || !got.Key.Equal(id.Key) || got.Subject().Role != overlay.Worker {
		t.Fatalf("LoadIdentity = node %v, %v; want the saved identity", got.Node, err)
	}
	if st, _ := os.Stat(path); st.Mode().Perm() != 0o600 {
		t.Errorf("identity file has mode %v, want 0600", st.Mode())
	}
	swapped := id
	swapped.Cert = c.node(overlay.Worker, 1, now).Identity().Cert
	for _, tc := range []struct {
		name, want string
		corrupt    func() error
	}{
		{"readable by the group", "chmod 600", func() error { return os.Chmod(path, 0o640) }},
		{"another's certificate", "another node", func() error { return swapped.Save(path) }},
		{"truncated", "cannot be parsed", func() error { return os.WriteFile(path, []byte(`{"v":1,"no`), 0o600) }},
		{"later version", "version 9 is not supported", func() error { return os.WriteFile(path, []byte(`{"v":9}`), 0o600) }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if err := tc.corrupt(); err != nil {
				t.Fatal(err)
			}
			if _, err := LoadIdentity(path); !matches(err, tc.want) {
				t.Errorf("%v, want %q", err, tc.want)
			}
			_ = os.Remove(path)
		})
	}
}

func TestParseToken(t *testing.T) {
	tok := NewToken([]byte("a CA"))
	text := tok.Text()
	for _, tc := range []struct{ name, in, want string }{
		{"whole", text, ""},
		{"upper case and space", " " + strings.ToUpper(text) + "\n", ""},
		{"empty", "", "must start with"},
		{"Swarm's", "SWMTKN-1-abc-def", "must start with"},
		{"truncated", text[:len(text)-1], "characters, expected"},
		{"too long", text + "a", "characters, expected"},
		{"without the secret", text[:len("HDL1-")+caLen], "characters, expected"},
		{"not in base 32", text[:len(text)-2] + "1a", "invalid character"},
		{"stray bits", text[:len(text)-1] + "b", "invalid character"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := ParseToken(tc.in)
			if !matches(err, tc.want) {
				t.Errorf("%v, want %q", err, tc.want)
			}
			if err == nil && got != tok {
				t.Error("parsed token differs from the original")
			}
		})
	}
	if strings.Contains(tok.String(), text[len(text)-secretLen:]) {
		t.Error("String shows the secret")
	}
	if string(NewToken([]byte("a CA")).Hash()) == string(tok.Hash()) {
		t.Error("two tokens have one secret")
	}
}

func FuzzParseToken(f *testing.F) {
	f.Add(NewToken([]byte("x")).Text())
	f.Add("HDL1--")
	f.Fuzz(func(t *testing.T, s string) {
		tok, err := ParseToken(s)
		if err == nil && !strings.EqualFold(tok.Text(), strings.TrimSpace(s)) {
			t.Errorf("%q was read as %q", s, tok.Text())
		}
	})
}
