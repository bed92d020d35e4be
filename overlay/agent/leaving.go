package agent

import (
	"context"
	"time"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/agent/probes"
)

const (
	// for connections to end by themselves, where nobody says otherwise
	graceTime = 10 * time.Second
	// for all to acknowledge that an endpoint leaves, and so send it nothing new
	aloneTime = time.Second
	// for proxies to ask for the backends again; longer than an answer of DNS holds
	proxyTime = 3 * time.Second

	atOnce = -time.Second // a grace that leaves not even the time to say so
)

// leaving is an endpoint's way out: it is stated as leaving, so that nothing new comes to it, then
// its connections have a grace, then it goes.
type leaving struct {
	shortened chan time.Time // size 1: when the grace ends, if that is sooner than it was
	done      chan struct{}  // closed when the endpoint is gone, or can't go
	silent    []string       // who has not acknowledged in time; with err from the end on
	err       error
}

// shorten brings the end of the grace nearer.
func (l *leaving) shorten(end time.Time) {
	select {
	case other := <-l.shortened:
		if other.Before(end) {
			end = other
		}
	default:
	}
	l.shortened <- end
}

// startLeaving begins to take off an endpoint with which the caller has begun something.
func (st *state) startLeaving(e *endpoint, grace time.Duration) *leaving {
	l := &leaving{shortened: make(chan time.Time, 1), done: make(chan struct{})}
	e.leaving = l
	before, end := e.Row, time.Now().Add(grace)
	st.health.Stop(e.ID)
	e.Health, e.Since, e.Leaving = overlay.HealthLeaving, time.Now().Unix(), end.UnixMilli()
	n := st.network(e.Network)
	said := n.records.Newest(e.ID)
	s, err := st.sign(e, e.record())
	st.later(func(a *Agent) {
		defer close(l.done)
		if err == nil {
			err = a.save(s.change)
		}
		if err != nil { // it stays as it was
			l.err = err
			skipNumber(a.Peers, s.Statement)
			_ = a.do(context.Background(), func(st *state) {
				n.records.Restore(said)
				e.leaving = nil
				e.Health, e.Since, e.Leaving = before.Health, before.Since, before.Leaving
				e.endChange()
				st.updateHealthChecks(e)
				st.replan()
			})
			return
		}
		l.silent, l.err = a.announceLeaving(a.life, s)
		if err := a.finishLeaving(a.life, e, l, end); err != nil {
			l.err = err
		}
	})
	return l
}

// announceLeaving tells all that an endpoint leaves. It returns when they have it in force, or
// after a while with those who have not said so.
func (a *Agent) announceLeaving(life context.Context, s statement) ([]string, error) {
	var gen uint64
	if err := a.do(life, func(st *state) { gen = st.replan() }); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(life, aloneTime)
	defer cancel()
	silent, err := a.records.publishUntil(ctx, s)
	// An object that can't be made is its owner's trouble.
	_ = a.Datapath.Wait(ctx, gen)
	return silent, err
}

// finishLeaving waits until no connection stands, or the grace ends, and takes the endpoint off.
// When the agent stops before, the next start goes on.
func (a *Agent) finishLeaving(life context.Context, e *endpoint, l *leaving, end time.Time) error {
	var stays time.Time
	_ = a.do(life, func(st *state) {
		if st.planner.table.Zones()[e.Network].HasProxy() {
			stays = time.Now().Add(proxyTime)
		}
	})
	probes.Grace{End: end, Shortened: l.shortened}.Await(life, func() (bool, error) {
		if time.Now().Before(stays) || e.Namespace.IsVM() { // whose connections can't be seen
			return true, nil
		}
		return a.Workloads.Connected(e.Namespace, e.IPs)
	}, func(err error) {
		a.Log.Warn("the connections of a workload can't be seen; it goes at the end of its grace",
			"workload", e.Workload, "err", err)
	})
	there := false
	if a.do(life, func(st *state) {
		if there = st.endpoints[e.ID] == e; !there { // its network was removed
			e.endChange()
		}
	}) != nil {
		return overlay.Errorf(overlay.Unavailable,
			"the daemon is stopping; %s is out of rotation, and goes when it is up again",
			e.Workload)
	}
	if !there {
		return nil
	}
	err := a.deleteEndpoint(life, e)
	_ = a.do(context.Background(), func(st *state) { e.leaving = nil })
	return err
}

// resumeLeaving goes on with what was leaving when this node was stopped or killed.
func (st *state) resumeLeaving() {
	for _, e := range st.endpoints {
		if e.Leaving == 0 || e.state == overlay.EndpointLost {
			continue
		}
		end := time.UnixMilli(e.Leaving)
		if latest := time.Now().Add(overlay.MaxGrace); end.After(latest) { // the clock was set back
			end = latest
		}
		if e.hasGivenNamespace() && e.Boot != st.Boot { // nothing is left of it
			end = time.Now()
		}
		l := &leaving{shortened: make(chan time.Time, 1), done: make(chan struct{})}
		e.leaving = l
		e.beginChange()
		st.later(func(a *Agent) {
			defer close(l.done)
			if l.err = a.finishLeaving(a.life, e, l, end); l.err != nil && a.life.Err() == nil {
				a.Log.Error("take off a workload that was leaving; trying again", "endpoint", e.ID,
					"err", l.err)
				a.removeUntilDone(a.life, e)
			}
		})
	}
}

// await waits until the endpoint is gone, and answers who has not acknowledged that it leaves.
func (l *leaving) await(ctx context.Context, workload string) ([]string, error) {
	select {
	case <-l.done:
		return l.silent, l.err
	case <-ctx.Done():
		return nil, overlay.Errorf(overlay.Unavailable,
			"gave up waiting for the connections of %s to end: %w; it is out of rotation, and goes when they have ended or its grace is over (--grace 0 ends it)", workload,
			context.Cause(ctx))
	}
}
