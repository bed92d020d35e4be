package pki

import (
	"crypto/tls"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

// rotate replaces the cluster's CA and returns the chain that links the previous CAs to it.
func (c *cluster) rotate(former [][]byte) [][]byte {
	next, cross, err := c.ca.Next(c.Cluster, now)
	if err == nil {
		former, err = Former(c.ca.Cert.Raw, cross, next.Cert.Raw, former)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	c.ca = next
	return former
}

// renewed returns the node with a certificate from the current CA.
func (c *cluster) renewed(n *Credentials, former [][]byte) *Credentials {
	id, s := n.Identity(), n.Subject()
	der, err := c.ca.Sign(s, id.Public(), now)
	if err == nil {
		id, err = id.Joined(c.Place, der, c.ca.Cert.Raw, former...)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	out, err := NewCredentials(id, n.revoked, n.now)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// Nodes can connect across any number of CA rotations. A certificate from a previous CA is not
// trusted unless its node is in the cluster state.
func TestCARotation(t *testing.T) {
	c := newCluster(t, "c1")
	first := *c
	m, w := c.node(overlay.Manager, 1, now), c.node(overlay.Worker, 1, now)
	withFullState := func(n *Credentials) *Credentials { // its cluster state lists all nodes
		out := *c
		k := out.renewed(n, n.Identity().Former)
		k.revoked = func(Subject) bool { return false }
		return k
	}
	token := Digest(c.ca.Cert.Raw)
	clock := func() time.Time { return now }
	var former [][]byte
	for range 3 {
		former = c.rotate(former)
	}
	m3 := c.renewed(m, former)
	stolen := first.node(overlay.Manager, 1, now) // signed with the first CA's stolen key
	all := func(string) bool { return true }
	for _, tc := range []struct {
		name           string
		server, client *tls.Config
		wantServer     string
		wantClient     string
	}{
		{"stale node connects to a manager", withFullState(m3).PeerServer("g/1"), w.PeerClient("", "g/1"), "", ""},
		{"manager connects to a stale node", w.Control(all), withFullState(m3).ForNode(w.Identity().Node), "", ""},
		{"stale node connects to an unknown manager", m3.Control(all), w.ForManager(""), "", ""},
		{"a joining node has a token of the first CA", m3.Control(all), ForJoin(token, clock), "", ""},
		{"a joining node has a token of the current CA", m3.Control(all), ForJoin(Digest(c.ca.Cert.Raw), clock), "", ""},
		{"old CA key connects to a peer", m3.PeerServer("g/1"), stolen.PeerClient("", "g/1"), "revoked", ""},
		{"old CA key opens Raft", m3.Control(all), stolen.ForRaft(""), "revoked", ""},
		{"old CA key serves as a manager", stolen.Control(all), m3.ForManager(""), "bad certificate", "revoked"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, s, c := handshake(tc.server, tc.client)
			if !matches(c, tc.wantClient) {
				t.Errorf("client: %v, want %q", c, tc.wantClient)
			}
			if tc.wantClient == "" && !matches(s, tc.wantServer) {
				t.Errorf("server: %v, want %q", s, tc.wantServer)
			}
		})
	}
	for range MaxFormer / 2 {
		former = c.rotate(former)
	}
	if IsAncestor(token, c.ca.Cert.Raw, former) || len(former) != MaxFormer {
		t.Errorf("chain has %d certificates; want it truncated to MaxFormer", len(former))
	}
	other := newCluster(t, "c1")
	if _, err := Former(first.ca.Cert.Raw, former[0], other.ca.Cert.Raw, nil); err == nil {
		t.Error("accepted a new CA that the previous one did not sign")
	}
}
