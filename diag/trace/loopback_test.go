//go:build linux

package trace

import (
	"testing"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/tracing"
)

func TestBackendTracesToAnotherBackendIfThereIsOne(t *testing.T) {
	for otherIsActive, want := range map[bool]string{true: "b", false: "a"} {
		known := overlay.Copy{
			Endpoints: []overlay.Endpoint{endpoint("a", "n1", "blue", "10.0.0.2"), endpoint("b", "n2", "blue", "10.0.0.9")},
			Services: []overlay.ServiceRow{{Name: "api", NetworkID: "blue", Backends: []overlay.BackendRow{
				{Endpoint: "ablue", Workload: "a", Used: true}, {Endpoint: "bblue", Workload: "b", Used: otherIsActive},
			}}},
		}
		if w, err := resolve(known, nil, tracing.Request{From: "a", To: "api"}); err != nil || w.to.Name != want {
			t.Errorf("the trace goes to %q, want %q: %v", w.to.Name, want, err)
		}
	}
}

func TestRouteToItselfIsNoFault(t *testing.T) {
	end := healthyEnd("a", "a")
	end.Remote, end.Route = end.Local, hostinfo.RouteResult{Link: "lo"}

	forward, back := joinUnderPolicy(replyOf(end, true, true), replyOf(end, true, true), "tcp")
	if forward.Fault != nil || back.Fault != nil {
		t.Errorf("got the faults %+v and %+v", forward.Fault, back.Fault)
	}
}
