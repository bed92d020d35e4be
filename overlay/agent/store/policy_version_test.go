package store

import (
	"path/filepath"
	"reflect"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/policy"
)

func TestPolicyWithConditionsIsStoredWhole(t *testing.T) {
	p, err := policy.Parse([]byte("[[allow]]\nfrom = '*,!tag:guest'\nto = 'outside,!10.0.0.0/8'"))
	if err != nil {
		t.Fatal(err)
	}
	network := overlay.Network{ID: blue}.WithPolicy(p, 1)
	s := open(t, filepath.Join(t.TempDir(), "node.db"))

	if err := s.SaveLocalNetworks(localnet.State{V: 1, Networks: []localnet.Network{{Network: network}}}); err != nil {
		t.Fatal(err)
	}
	if got, err := s.LoadLocalNetworks(); err != nil || got.V != 1 || !reflect.DeepEqual(got.Networks[0].Policy, p) {
		t.Errorf("got the node-local networks %+v, %v", got, err)
	}

	grant := agent.NetworkLeases{Network: network, Revision: 1}
	if err := s.Save(agent.Change{Network: blue, Grant: &grant}); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Load(); err != nil || !reflect.DeepEqual(got.Networks[0].Network.Policy, p) {
		t.Errorf("got the grants %+v, %v", got.Networks, err)
	}
	if older := encodeGrant(grant).Network.Policy; !older.Enforced() || len(older.Allow) > 0 {
		t.Errorf("an older build reads the policy %+v, want one that denies everything", older)
	}
}
