package agent

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// A network's short name may also be a prefix of another network's ID.
func TestNetworkNameIsNotAnIDPrefix(t *testing.T) {
	env := newFakeEnv()
	a, stop := start(t, env)
	defer stop()
	attach(t, a, "web")
	if err := detach(t.Context(), a, "web", "b1"); err != nil {
		t.Errorf("detach by ID prefix: %v", err)
	}
	attach(t, a, "web")
	env.mu.Lock()
	f := *env.cluster
	f.Catalog = immutable.Of(map[overlay.NetworkID]overlay.Network{"c1": {ID: "c1", NetworkSpec: overlay.NetworkSpec{Name: "b1", Driver: overlay.DriverOverlay}}})
	env.cluster = &f
	env.mu.Unlock()
	if err := detach(t.Context(), a, "web", "b1"); overlay.KindOf(err) != overlay.NotFound {
		t.Errorf("Detach treated a network name as an ID prefix: %v", err)
	}
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "db", Network: "b1"}); overlay.KindOf(err) != overlay.NotFound {
		t.Errorf("Attach treated a network name as an ID prefix: %v", err)
	}
}

// After leaving a cluster, a node reissues its node-local records under its new identity.
func TestNewIdentityReissuesLocalRecords(t *testing.T) {
	env := newFakeEnv()
	env.def.Driver = overlay.DriverBridge
	addLocalNetwork := func() {
		g, err := env.Grant(t.Context(), "blue", 0, nil, overlay.MAC{})
		if err != nil {
			t.Fatal(err)
		}
		f := *env.cluster
		f.Own = env.cluster.Own + 10
		f.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: env.def})
		f.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: g.Leases}
		env.cluster = &f
	}
	addLocalNetwork()
	a, stop := start(t, env)
	before := attach(t, a, "web")
	stop()
	env.mu.Lock()
	for i, r := range env.saved.Records { // as if signed under the old identity
		var rec overlay.Record
		if err := r.Signed.Decode(overlay.DomainRecord, &rec); err != nil {
			t.Fatal(err)
		}
		rec.Owner = other
		s, err := overlay.Sign(overlay.DomainRecord, nodeKey, rec)
		if err != nil {
			t.Fatal(err)
		}
		env.saved.Records[i].Signed = s
	}
	env.published = nil
	env.mu.Unlock()
	a, stop = start(t, env)
	defer stop()
	rows, err := a.Endpoints(t.Context())
	if err != nil || len(rows) != 1 || rows[0].IPv4 != before.IPv4 {
		t.Errorf("got %+v, %v; previously %+v", rows, err, before)
	}
	env.mu.Lock()
	defer env.mu.Unlock()
	rec := map[overlay.EndpointID]overlay.Record{}
	for _, s := range env.published {
		var r overlay.Record
		if err := s.Decode(overlay.DomainRecord, &r); err != nil {
			t.Fatal(err)
		}
		rec[r.Endpoint] = r
	}
	if r := rec[before.ID]; r.Owner != self || r.Incarnation != 2 || r.Deleted {
		t.Errorf("republished record is %+v, want this node as owner in incarnation 2", r)
	}
}

// A repeated attach with different options fails and names the option.
func TestRepeatedAttachWithDifferentOptions(t *testing.T) {
	env := newFakeEnv()
	a, _ := start(t, env)
	first := overlay.AttachRequest{Name: "web", Network: "blue", MAC: overlay.MAC{2, 0, 0, 0, 0, 1}, Aliases: []string{"www"}, GwPriority: 1}
	if _, err := a.Attach(t.Context(), first); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		req     overlay.AttachRequest
		wantErr string
	}{
		{first, ""},
		{overlay.AttachRequest{Name: "web"}, ""},
		{overlay.AttachRequest{Name: "web", Aliases: []string{"shop"}}, "with a different --alias"},
		{overlay.AttachRequest{Name: "web", Labels: map[string]string{"a": "b"}}, "with a different --label"},
		{overlay.AttachRequest{Name: "web", Service: "shop"}, "with a different --service"},
		{overlay.AttachRequest{Name: "web", MAC: overlay.MAC{2, 0, 0, 0, 0, 2}}, "with a different --mac"},
		{overlay.AttachRequest{Name: "web", GwPriority: 2}, "with a different --gw-priority"},
		{overlay.AttachRequest{Name: "web", Health: overlay.Health{Kind: overlay.HealthTCP, Port: 80}.DefaultHealth()}, "with a different --health"},
		{overlay.AttachRequest{Name: "db", MAC: first.MAC}, "web already uses --mac"},
	} {
		tt.req.Network = "blue"
		if _, err := a.Attach(t.Context(), tt.req); (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%+v: %v, want %q", tt.req, err, tt.wantErr)
		}
	}
}

func TestNoServicesInLocalNetworks(t *testing.T) {
	env := newFakeEnv()
	env.def.Driver = overlay.DriverBridge
	a, _ := start(t, env)
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Service: "shop"}); overlay.KindOf(err) != overlay.Invalid {
		t.Errorf("--service in a bridge network: got %v", err)
	}
}
