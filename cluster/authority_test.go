package cluster

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestReadOnlyWorkers(t *testing.T) {
	a, tok := newCluster(t)
	b := join(t, a, "n2", tok.Token)
	type request struct {
		method, path string
		body         any
	}
	api := web("blue")
	api.Name = "api"
	labels := map[string]string{"a": "b"}
	changes := []request{
		{"POST", "/v1/networks", spec("red")},
		{"PATCH", "/v1/networks/blue", overlay.NetworkUpdate{Labels: labels}},
		{"POST", "/v1/services", api},
		{"PATCH", "/v1/services/web", overlay.ServiceUpdate{Labels: labels}},
		{"DELETE", "/v1/services/web", nil},
		{"DELETE", "/v1/networks/spare", nil},
	}
	succeed := func(h *host, all ...request) {
		t.Helper()
		for _, r := range all {
			if err := h.do(r.method, r.path, r.body, nil); err != nil {
				t.Fatalf("%s: %s %s: %v", h.name, r.method, r.path, err)
			}
		}
	}
	set := func(on bool) request {
		return request{"PATCH", "/v1/cluster", overlay.ClusterUpdate{ReadOnlyWorkers: &on}}
	}
	succeed(a, set(true), request{"POST", "/v1/networks", spec("blue")}, request{"POST", "/v1/networks", spec("spare")},
		request{"POST", "/v1/services", web("blue")})
	for _, r := range append(changes, set(false)) {
		if err := b.do(r.method, r.path, r.body, nil); overlay.KindOf(err) != overlay.Denied || !strings.Contains(err.Error(), "on a manager") {
			t.Errorf("a worker's %s %s: %v", r.method, r.path, err)
		}
	}
	succeed(b, request{"GET", "/v1/services", nil}, request{"POST", "/v1/grant", map[string]string{"network": "blue"}})
	if err := b.do("POST", "/v1/grant", map[string]string{"network": "blue", "move": "vm1"}, nil); overlay.KindOf(err) != overlay.Denied {
		t.Errorf("a worker's move: %v", err)
	}
	succeed(a, set(false))
	succeed(b, changes...)
}
