package agent

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/immutable"
)

// A network's short name may also be a prefix of another network's ID.
func TestNetworkNameIsNotAnIDPrefix(t *testing.T) {
	w := newWorld()
	a, stop := start(t, w)
	defer stop()
	attach(t, a, "web")
	if err := detach(t.Context(), a, "web", "b1"); err != nil {
		t.Errorf("detach by ID prefix: %v", err)
	}
	attach(t, a, "web")
	w.mu.Lock()
	f := *w.facts
	f.Catalog = immutable.Of(map[overlay.NetworkID]overlay.Network{"c1": {ID: "c1", NetworkSpec: overlay.NetworkSpec{Name: "b1", Driver: overlay.DriverOverlay}}})
	w.facts = &f
	w.mu.Unlock()
	if err := detach(t.Context(), a, "web", "b1"); overlay.KindOf(err) != overlay.NotFound {
		t.Errorf("Detach treated a network name as an ID prefix: %v", err)
	}
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "db", Network: "b1"}); overlay.KindOf(err) != overlay.NotFound {
		t.Errorf("Attach treated a network name as an ID prefix: %v", err)
	}
}

// After leaving a cluster, a node reissues its node-local records under its new identity.
func TestNewIdentityReissuesLocalRecords(t *testing.T) {
	w := newWorld()
	w.def.Driver = overlay.DriverBridge
	own := func() {
		g, err := w.Grant(t.Context(), "blue", 0, nil, overlay.MAC{})
		if err != nil {
			t.Fatal(err)
		}
		f := *w.facts
		f.Own = w.facts.Own + 10
		f.Networks = immutable.Of(map[overlay.NetworkID]overlay.Network{blue: w.def})
		f.Leases = map[overlay.NetworkID]map[overlay.NodeID]overlay.Signed{blue: g.Leases}
		w.facts = &f
	}
	own()
	a, stop := start(t, w)
	before := attach(t, a, "web")
	stop()
	w.mu.Lock()
	for i, r := range w.saved.Records { // as if signed under the old identity
		var said overlay.Record
		if err := r.Signed.Decode(overlay.DomainRecord, &said); err != nil {
			t.Fatal(err)
		}
		said.Owner = other
		s, err := overlay.Sign(overlay.DomainRecord, nodeKey, said)
		if err != nil {
			t.Fatal(err)
		}
		w.saved.Records[i].Signed = s
	}
	w.published = nil
	w.mu.Unlock()
	a, stop = start(t, w)
	defer stop()
	rows, err := a.Endpoints(t.Context())
	if err != nil || len(rows) != 1 || rows[0].IPv4 != before.IPv4 {
		t.Errorf("got %+v, %v; previously %+v", rows, err, before)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	said := map[overlay.EndpointID]overlay.Record{}
	for _, s := range w.published {
		var r overlay.Record
		if err := s.Decode(overlay.DomainRecord, &r); err != nil {
			t.Fatal(err)
		}
		said[r.Endpoint] = r
	}
	if r := said[before.ID]; r.Owner != self || r.Incarnation != 2 || r.Deleted {
		t.Errorf("published %+v", r)
	}
}

// A repeated attach with different options fails and names the option.
func TestRepeatedAttachWithDifferentOptions(t *testing.T) {
	w := newWorld()
	a, _ := start(t, w)
	first := overlay.AttachRequest{Name: "web", Network: "blue", MAC: overlay.MAC{2, 0, 0, 0, 0, 1}, Aliases: []string{"www"}, GwPriority: 1}
	if _, err := a.Attach(t.Context(), first); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		req  overlay.AttachRequest
		says string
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
		if _, err := a.Attach(t.Context(), tt.req); (err == nil) != (tt.says == "") || err != nil && !strings.Contains(err.Error(), tt.says) {
			t.Errorf("%+v: %v, want %q", tt.req, err, tt.says)
		}
	}
}

func TestNoServicesInLocalNetworks(t *testing.T) {
	w := newWorld()
	w.def.Driver = overlay.DriverBridge
	a, _ := start(t, w)
	if _, err := a.Attach(t.Context(), overlay.AttachRequest{Name: "web", Network: "blue", Service: "shop"}); overlay.KindOf(err) != overlay.Invalid {
		t.Errorf("--service in a bridge network: got %v", err)
	}
}
