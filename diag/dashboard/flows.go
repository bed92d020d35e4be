package dashboard

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
	"github.com/heddle-net/heddle/overlay/traffic"
)

// The page uses the most recent flows and denials, and does not wait long for them.
const (
	maxFlows     = 5000
	maxDenials   = 50
	flowsTimeout = 2 * time.Second
)

// denial is a flow that no rule allows, in the words of `heddle flows`.
type denial struct {
	Last           time.Time
	Network        overlay.NetworkID
	Verdict        flows.Verdict
	From, To, Port string
}

func (l lists) addDenials(all []flows.Flow) {
	for _, f := range all {
		d := denial{
			Last:    f.Last,
			Network: f.Network,
			Verdict: f.Verdict,
			From:    f.From.String(),
			To:      f.To.String(),
			Port:    f.Service(),
		}
		l.add("denials", fmt.Sprintln(d.Network, d.Verdict, d.From, d.To, d.Port), d)
	}
}

// countDenied counts the pairs of addresses and ports whose connections a policy is still denying.
func countDenied(s Snapshot) (n int) {
	for _, f := range latestVerdicts(s) {
		if f.Verdict == flows.Denied && goesOn(f, s.At) {
			n++
		}
	}
	return n
}

// goesOn reports whether a flow is likely to recur, because it has not yet missed two of its usual turns.
func goesOn(f flows.Flow, now time.Time) bool {
	const minPause = 30 * time.Second
	var usualPause time.Duration
	if f.Count > 1 {
		usualPause = f.Last.Sub(f.First) / time.Duration(f.Count-1)
	}
	return now.Sub(f.Last) <= min(max(2*usualPause, minPause), traffic.EdgeLifetime)
}

// pollFlows returns the recent flows and denials, or the previous ones if a node is slow to respond.
// The denials are requested separately, so that allowed flows cannot displace them. It makes no
// request unless a network has a policy.
func (d *daemon) pollFlows(ctx context.Context, networks []overlay.NetworkRow) (all, denials []flows.Flow) {
	if !slices.ContainsFunc(networks, func(n overlay.NetworkRow) bool { return n.Policy.Mode != "" }) {
		return nil, nil
	}

	ctx, cancel := context.WithTimeout(ctx, flowsTimeout)
	defer cancel()
	d.flowsMu.Lock()
	defer d.flowsMu.Unlock()

	var wg sync.WaitGroup
	wg.Go(func() {
		if report, err := d.Flows(ctx, flows.Query{Denied: true, Limit: maxDenials}); err == nil {
			d.denials = report.Flows
		}
	})
	if report, err := d.Flows(ctx, flows.Query{After: d.log.Next, Limit: maxFlows}); err == nil {
		d.log = flows.Merge(maxFlows, flows.Report{Flows: d.log.Flows}, report)
	}
	wg.Wait()
	return d.log.Flows, d.denials
}
