package dashboard

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/flows"
)

// The page shows the most recent denials, and does not wait long for them.
const (
	maxDenials     = 50
	denialsTimeout = 2 * time.Second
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

// denials returns the recent denials, or the previous ones if a node is slow to respond. It makes
// no request unless a network has a policy.
func (d *daemon) denials(ctx context.Context, networks []overlay.NetworkRow) []flows.Flow {
	if !slices.ContainsFunc(networks, func(n overlay.NetworkRow) bool { return n.Policy.Mode != "" }) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, denialsTimeout)
	defer cancel()
	report, err := d.Flows(ctx, flows.Query{Denied: true, Limit: maxDenials})

	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		d.lastDenials = report.Flows
	}
	return d.lastDenials
}
