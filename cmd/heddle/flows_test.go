package main

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/policy"
)

func (d *fakeDaemon) AllFlows(_ context.Context, r flows.Query) (flows.Report, error) {
	web := flows.Peer{Kind: policy.Workload, Name: "web", Tags: []string{"web"}, Addr: netip.MustParseAddr("10.64.0.10")}
	plain := flows.Peer{Kind: policy.Workload, Name: "plain", Addr: netip.MustParseAddr("10.64.0.11")}
	out := flows.Report{
		Flows: []flows.Flow{
			{Verdict: flows.Audited, From: web, To: plain, Proto: "udp", Port: 514, First: epoch, Last: epoch, Count: 3},
			{Verdict: flows.Audited, From: web, To: flows.Peer{Kind: flows.DNSName, Name: "x\x1b.test"}, Proto: flows.ProtoLookup, First: epoch, Last: epoch, Count: 1},
		},
		Omitted: 7, Missing: []flows.Missing{{Node: "gamma", Reason: "the node is down"}},
		Next: map[overlay.NodeID]time.Time{"alpha": epoch},
	}
	if r.Established {
		out.Flows = append(out.Flows, flows.Flow{Verdict: flows.Established, From: plain, To: web, Proto: "tcp", Port: 22, First: epoch, Last: epoch, Count: 2})
	}
	return out, nil
}

const flowGaps = "heddle: 7 log entries or flows were omitted because of the rate limit or the size of the log\nheddle: flows on gamma are missing: the node is down\n"

func TestFlowsTable(t *testing.T) {
	code, stdout, stderr := startFake(t).exec(t.Context(), "", nil, "flows", "blue", "--denied")
	stdout = strings.Join(strings.Fields(stdout), " ")
	if code != 0 || stderr != flowGaps || !strings.Contains(stdout, "audited web (10.64.0.10) plain (10.64.0.11) 514/udp 3") ||
		!strings.Contains(stdout, `x\x1b.test DNS lookup 1`) {
		t.Errorf("exit %d, stdout %q, stderr %q", code, stdout, stderr)
	}
}

// Later polls pass the cursor on, and repeat neither flows nor warnings.
func TestFlowsFollow(t *testing.T) {
	d := startFake(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var requests []string
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ; len(requests) < 3 && ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			requests = append(requests, d.takeRequests()...)
		}
		cancel()
	}()
	code, stdout, stderr := d.exec(ctx, "", nil, "flows", "blue", "--follow", "--format", "json")
	cancel()
	<-done
	if code != 0 || stderr != flowGaps || strings.Count(stdout, "\n") != 2 || !strings.Contains(strings.Join(requests, ""), `"after":{"alpha":"2030`) {
		t.Errorf("exit %d, stdout %q, stderr %q, requests %q", code, stdout, stderr, requests)
	}
}

func TestFlowsSince(t *testing.T) {
	d := startFake(t)
	for since, want := range map[time.Time]string{epoch: "514\n0\n", epoch.Add(time.Second): ""} {
		code, stdout, _ := d.exec(t.Context(), "", nil, "flows", "blue", "--since", since.Format(time.RFC3339), "--format", "{{.Port}}")
		if code != 0 || stdout != want {
			t.Errorf("since %s: exit %d, stdout %q, want %q", since, code, stdout, want)
		}
	}
}
