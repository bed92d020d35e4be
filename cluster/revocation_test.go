package cluster

import (
	"context"
	"crypto/tls"
	"testing"
	"time"

	"github.com/heddle-net/heddle/cluster/pki"
	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
)

// A removed manager still knows the CA key. No certificate that it signs makes it a manager or a
// member, or lets it impersonate another node.
func TestRemovedManagerCannotForgeCertificates(t *testing.T) {
	hosts := threeManagers(t)
	l := leader(t, hosts)
	removed, victim := hosts[0], hosts[1]
	if removed == l {
		removed = hosts[2]
	}
	if victim == l {
		victim = hosts[2]
	}
	// A voter has stored the log, but may not have applied it yet.
	eventually(t, "the manager to apply the log", func() bool { return len(removed.manager.state.View().Nodes) == 3 })
	v := removed.manager.state.View()
	ca, err := pki.LoadCA(v.CA, v.CAKey)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.do("DELETE", "/v1/nodes/"+string(removed.id.Node)+"?force=1", nil, nil); err != nil {
		t.Fatal(err)
	}
	for _, h := range []*host{l, victim} {
		eventually(t, "removal", func() bool { return h.clusterState().Removed(removed.id.Node) })
	}
	fresh, err := pki.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		name string
		node overlay.NodeID
		key  pki.Identity
	}{
		{"its own", removed.id.Node, removed.id},
		{"its key under another ID", fresh.Node, removed.id},
		{"a new key under another ID", fresh.Node, fresh},
		{"another node's ID", victim.id.Node, removed.id},
	} {
		for _, role := range []overlay.Role{overlay.Manager, overlay.Worker} {
			t.Run(tc.name+" as "+string(role), func(t *testing.T) {
				s := pki.Subject{Place: v.Place, Node: tc.node, Role: role, Revision: v.Revision}
				der, err := ca.Sign(s, tc.key.Public(), time.Now())
				if err != nil {
					t.Fatal(err)
				}
				id := pki.Identity{V: 1, Node: tc.node, Key: tc.key.Key}
				if id, err = id.Joined(v.Place, der, v.CA); err != nil {
					t.Fatal(err)
				}
				checkRejected(t, l, id)
			})
		}
	}
	if len(l.clusterState().Managers()) != 2 {
		t.Errorf("the managers are %v", l.clusterState().Managers())
	}
}

// checkRejected fails the test if a manager accepts the identity on its API or on Raft.
func checkRejected(t *testing.T, m *host, id pki.Identity) {
	t.Helper()
	cred, err := pki.NewCredentials(id, func(pki.Subject) bool { return false }, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	client := rpc.NewClient(id.Node, cred, []rpc.Manager{{ID: m.id.Node, Control: m.port.Addr()}})
	defer client.Close()
	impostor := &host{t: t, client: client}
	for _, r := range []struct{ method, path string }{
		{"POST", "/v1/tokens"},
		{"GET", "/v1/networks"},
		{"POST", "/v1/leave"},
		{"POST", "/v1/manager-ready"},
	} {
		err := impostor.do(r.method, r.path, nil, nil)
		if kind := overlay.KindOf(err); kind != overlay.Denied &&
			(r.path != "/v1/leave" || err != nil) {
			t.Errorf("%s %s: %v", r.method, r.path, err)
		}
	}
	for alpn, conf := range map[string]*tls.Config{pki.ALPNRaft: cred.ForRaft(m.id.Node)} {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		c, err := (&tls.Dialer{Config: conf}).DialContext(ctx, "tcp", m.port.Addr().String())
		if err != nil {
			continue
		}
		_ = c.SetDeadline(time.Now().Add(3 * time.Second))
		if _, err = c.Read(make([]byte, 1)); err == nil {
			t.Errorf("%s is open", alpn)
		}
		c.Close()
	}
}
