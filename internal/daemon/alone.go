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
func (ms *membership) openLone() error {
	if ms.alone() != nil {
		return nil
	}
	id, err := ms.core.identity()
	if err != nil {
		return err
	}
	name, err := nodeName()
	if err != nil {
		return err
	}
	c, err := ms.core.agentConfig(id, name)
	if err != nil {
		return err
	}
	c.Facts, c.Control = localnet.Facts{Networks: ms.core.own}, localnet.Control{Networks: ms.core.own}
	c.Peers, c.Tunnels = localnet.Peers{Peers: localnet.Nobody{}, Own: ms.core.own}, noTunnels{}
	l := &lone{tasks: tasks{failed: ms.core.fail}}
	if l.agent, err = agent.New(c); err != nil {
		return err
	}
	l.tasks.start("agent", l.agent.Run)
	ms.mu.Lock()
	ms.lone = l
	ms.mu.Unlock()
	return nil
}

// goOnAlone is what a node does that is in no cluster, or no more: it goes on with the networks of
// its own, and what else is in the kernel goes.
func (ms *membership) goOnAlone() error {
	if ms.core.own.Any() {
		return ms.openLone()
	}
	ms.core.resolver.Clear()
	ms.core.loop.Set(datapath.Config{})
	return nil
}

// settled returns when the kernel has what a node in no cluster wants of it, and nothing else.
func (ms *membership) settled(ctx context.Context) error {
	if l := ms.alone(); l != nil {
		return l.agent.Settled(ctx)
	}
	return host.WithKind(ms.core.loop.Wait(ctx, ms.core.loop.Set(datapath.Config{})))
}

// closeLone ends it. The kernel's state stays.
func (ms *membership) closeLone() {
	if l := ms.alone(); l != nil {
		l.stop()
		ms.mu.Lock()
		ms.lone = nil
		ms.mu.Unlock()
	}
}

// stayAlone goes on as before where a node has made way for a cluster that it did not get into.
// Called with change held.
func (ms *membership) stayAlone() error {
	if l := ms.alone(); l == nil || !l.over {
		return nil
	}
	ms.closeLone()
	return ms.goOnAlone()
}

func (l *lone) stop() {
	l.over = true
	l.tasks.stop()
}

// alone is what this node runs while it is in no cluster, or nil.
func (ms *membership) alone() *lone {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.lone
}

// agent is the one that answers for this node, or an error that says why there is none.
func (ms *membership) agent() (*agent.Agent, error) {
	if l := ms.alone(); l != nil {
		return l.agent, nil
	}
	m, err := ms.joined()
	if err != nil {
		return nil, err
	}
	return m.agent, nil
}

// noTunnels are those of a node in no cluster.
type noTunnels struct{}

func (noTunnels) Tunnels() plan.Tunnels    { return plan.Tunnels{} }
func (noTunnels) Changed() <-chan struct{} { return nil }
