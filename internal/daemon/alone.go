//go:build linux

package daemon

import (
	"context"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/agent"
	"github.com/heddle-net/heddle/overlay/agent/host"
	"github.com/heddle-net/heddle/overlay/agent/localnet"
	"github.com/heddle-net/heddle/overlay/plan"
)

// lone is the agent of a node in no cluster, which runs while the node has networks of its own. In
// a cluster the member's agent has them.
type lone struct {
	agent *agent.Agent
	tasks tasks
	over  bool // it was stopped, to make way for a member's
}

// openLone starts the agent of a node in no cluster. Called with change held, or before
// anybody can call.
func (d *membership) openLone() error {
	if d.alone() != nil {
		return nil
	}
	id, err := d.identity()
	if err != nil {
		return err
	}
	name, err := nodeName()
	if err != nil {
		return err
	}
	c, err := d.agentConfig(id, name)
	if err != nil {
		return err
	}
	c.Facts, c.Control = localnet.Facts{Networks: d.own}, localnet.Control{Networks: d.own}
	c.Peers, c.Tunnels = localnet.Peers{Peers: localnet.Nobody{}, Own: d.own}, noTunnels{}
	l := &lone{tasks: tasks{failed: d.fail}}
	if l.agent, err = agent.New(c); err != nil {
		return err
	}
	l.tasks.start("agent", l.agent.Run)
	d.mu.Lock()
	d.lone = l
	d.mu.Unlock()
	return nil
}

// goOnAlone is what a node does that is in no cluster, or no more: it goes on with the networks of
// its own, and what else is in the kernel goes.
func (d *membership) goOnAlone() error {
	if d.own.Any() {
		return d.openLone()
	}
	d.resolver.Clear()
	d.loop.Set(datapath.Config{})
	return nil
}

// settled returns when the kernel has what a node in no cluster wants of it, and nothing else.
func (d *membership) settled(ctx context.Context) error {
	if l := d.alone(); l != nil {
		return l.agent.Settled(ctx)
	}
	return host.WithKind(d.loop.Wait(ctx, d.loop.Set(datapath.Config{})))
}

// closeLone ends it. The kernel's state stays.
func (d *membership) closeLone() {
	if l := d.alone(); l != nil {
		l.stop()
		d.mu.Lock()
		d.lone = nil
		d.mu.Unlock()
	}
}

// stayAlone goes on as before where a node has made way for a cluster that it did not get into.
// Called with change held.
func (d *membership) stayAlone() error {
	if l := d.alone(); l == nil || !l.over {
		return nil
	}
	d.closeLone()
	return d.goOnAlone()
}

func (l *lone) stop() {
	l.over = true
	l.tasks.stop()
}

// alone is what this node runs while it is in no cluster, or nil.
func (d *membership) alone() *lone {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lone
}

// agent is the one that answers for this node, or an error that says why there is none.
func (d *membership) agent() (*agent.Agent, error) {
	if l := d.alone(); l != nil {
		return l.agent, nil
	}
	m, err := d.joined()
	if err != nil {
		return nil, err
	}
	return m.agent, nil
}

// noTunnels are those of a node in no cluster.
type noTunnels struct{}

func (noTunnels) Tunnels() plan.Tunnels    { return plan.Tunnels{} }
func (noTunnels) Changed() <-chan struct{} { return nil }
