//go:build linux

package trace

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/heddle-net/heddle/cluster/rpc"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

// floatingNode has a role for every floating IP, and publishes every port.
type floatingNode struct {
	rpc.Inspector
	name string
	role tracing.FloatingRole
}

func (n floatingNode) TraceEnd(_ context.Context, q tracing.EndRequest) (tracing.EndReply, error) {
	if q.Floating.IsValid() {
		return tracing.EndReply{Floating: n.role}, nil
	}
	return tracing.EndReply{In: []tracing.Stage{{Name: "published port", Node: n.name, Verdict: overlay.Good}}}, nil
}

func TestFloatingIPResolvesToItsActiveNode(t *testing.T) {
	const hung tracing.FloatingRole = "hung"
	a := netip.MustParseAddr("192.0.2.50")
	known := overlay.Copy{Nodes: []overlay.NodeRow{{ID: "n1", Name: "n1"}, {ID: "n2", Name: "n2"}, {ID: "n3", Name: "n3"}}}
	for name, tt := range map[string]struct {
		row    *overlay.FloatingRow // nil if no manager responds
		n2, n3 tracing.FloatingRole
		via    string
		fault  string
	}{
		"a manager names it":           {row: &overlay.FloatingRow{Address: a, Node: "n3"}, via: "n3"},
		"the manager is cut off":       {row: &overlay.FloatingRow{Address: a}, n2: tracing.FloatingActive, via: "n2"},
		"no manager responds":          {n2: tracing.FloatingFormer, n3: tracing.FloatingActive, via: "n3"},
		"another node hangs":           {n2: hung, n3: tracing.FloatingActive, via: "n3"},
		"only a former node":           {n2: tracing.FloatingFormer, via: "n2", fault: "n2 was active before"},
		"the active node may be hung":  {n2: hung, fault: "no active node found (nodes not reached: 1); no manager responds"},
		"all the nodes are ineligible": {row: &overlay.FloatingRow{Address: a, Problems: map[string]string{"n2": "eth0: down"}}, fault: "no active node; ineligible: n2 (eth0: down)"},
	} {
		synctest.Test(t, func(t *testing.T) {
			tr := Tracer{Self: "n1", Local: floatingNode{name: "n1"}, Floating: []overlay.FloatingAddress{{Address: a}}}
			tr.Node = func(id overlay.NodeID) rpc.Inspector {
				role := map[overlay.NodeID]tracing.FloatingRole{"n2": tt.n2, "n3": tt.n3}[id]
				if role == hung {
					return hungNode{}
				}
				return floatingNode{name: string(id), role: role}
			}
			tr.FloatingRows = func(ctx context.Context) ([]overlay.FloatingRow, error) {
				if tt.row == nil {
					<-ctx.Done()
					return nil, errors.New("no manager")
				}
				return []overlay.FloatingRow{*tt.row}, nil
			}
			got, err := tr.Trace(t.Context(), known, tracing.Request{From: "203.0.113.7", To: "192.0.2.50:80"})
			if err != nil {
				t.Fatal(err)
			}
			via, fault, stages := "", "", got.There.Stages
			if len(stages) > 1 {
				via = stages[1].Node
			}
			if f := got.There.Fault; f != nil {
				fault = f.Found
			}
			if stages[0].Name != "floating IP" || via != tt.via || got.To.Node != via || !strings.Contains(fault, tt.fault) || (fault == "") != (tt.fault == "") {
				t.Errorf("%s: through %q with fault %q, want %q and %q in %+v", name, via, fault, tt.via, tt.fault, got)
			}
			time.Sleep(2 * time.Hour) // let hungNode's goroutine exit
		})
	}
}

func TestResolveFloatingIP(t *testing.T) {
	known := overlay.Copy{Endpoints: []overlay.Endpoint{endpoint("a", "n1", "blue", "10.0.0.2")}}
	floating := []overlay.FloatingAddress{{Address: netip.MustParseAddr("192.0.2.50")}}
	for _, tt := range []struct{ from, to, wantErr string }{
		{"a", "192.0.2.50", ""},
		{"203.0.113.7", "192.0.2.50:80", ""},
		{"203.0.113.7", "192.0.2.50", "--port PORT"},
		{"203.0.113.7", "192.0.2.51:80", "a floating IP"},
		{"2001:db8::7", "192.0.2.50:80", "two IPv4 or two IPv6 addresses"},
	} {
		w, err := resolve(known, floating, tracing.Request{From: tt.from, To: tt.to})
		if (err == nil) != (tt.wantErr == "") || err == nil && w.floating == nil || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s to %s: %+v, %v; want the error %q", tt.from, tt.to, w, err, tt.wantErr)
		}
	}
}
