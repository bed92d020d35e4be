package cluster

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestWhoMayChangeIngressNodes(t *testing.T) {
	manager, tok := newCluster(t)
	worker := join(t, manager, "n2", tok.Token)
	join(t, manager, "n3", tok.Token)
	r := web("blue")
	r.Publish = []overlay.Publish{{Port: 22, Target: 8080, Proto: "tcp", Mode: overlay.PublishIngress}}
	r.IngressNodes = []string{"n3", "n2", "n1"}
	for _, err := range []error{
		manager.do("POST", "/v1/networks", spec("blue"), nil),
		manager.do("POST", "/v1/services", r, nil),
		manager.do("DELETE", "/v1/nodes/n3?force=true", nil, nil),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}

	for _, step := range []struct {
		by    *host
		nodes string
		want  overlay.Kind
	}{
		{worker, "n2 n3", ""}, // n3 is no member, but is listed
		{worker, "n1 n2", overlay.Denied},
		{worker, "", overlay.Denied},
		{manager, "n2 n22", overlay.NotFound},
		{manager, "n1 n2", ""},
		{manager, "n3", overlay.NotFound},
		{manager, "", ""},
	} {
		u := overlay.ServiceUpdate{IngressNodes: append([]string{}, strings.Fields(step.nodes)...)}
		var row overlay.ServiceRow
		err := step.by.do("PATCH", "/v1/services/web", u, &row)
		if err != nil && overlay.KindOf(err) != step.want || err == nil && (step.want != "" || strings.Join(row.IngressNodes, " ") != step.nodes) {
			t.Fatalf("%s sets %q: got %v, %v; want kind %q", step.by.name, step.nodes, row.IngressNodes, err, step.want)
		}
	}
}

func TestFloatingIPWarnings(t *testing.T) {
	edge := map[string]string{"edge": "yes"}
	nodes := []overlay.Node{{Name: "a", Labels: edge}, {Name: "b", Labels: edge}, {Name: "c"}}
	for _, tt := range []struct {
		list   string
		labels map[string]string
		want   string
	}{
		{"a b", nil, "can move to c,"},
		{"a", edge, "can move to b,"},
		{"a b", edge, ""},
		{"c", edge, ""}, // the address is for another service
	} {
		s := overlay.ServiceSpec{IngressNodes: strings.Fields(tt.list), Publish: []overlay.Publish{{Mode: overlay.PublishIngress}}}
		floating := []overlay.FloatingAddress{{Address: netip.MustParseAddr("192.0.2.50"), NodeLabels: tt.labels}}
		if got := strings.Join(floatingIPWarnings(s, floating, nodes), "\n"); !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("list %q, labels %v: got %q, want %q", tt.list, tt.labels, got, tt.want)
		}
	}
}
