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

// standaloneAgent is the agent of a node that is not in a cluster. It runs while the node has
// node-local networks. In a cluster, the member's agent manages those networks.
type standaloneAgent struct {
	agent   *agent.Agent
	tasks   tasks
	stopped bool // stopped so that a member's agent can take over
}

// startStandalone starts the standalone agent if it is not running. The caller must hold ms.changeMu,
// unless the daemon is still starting.
func (ms *membership) startStandalone() error {
	if ms.currentStandalone() != nil {
		return nil
	}
	if _, reason := ms.exclusion(); reason == errLocked { // the agent needs the node's key
		return reason
	}

	id, err := ms.core.identity()
	if err != nil {
		return err
	}
	name, err := nodeName()
	if err != nil {
		return err
	}

	cfg, err := ms.core.agentConfig(id, name)
	if err != nil {
		return err
	}
	localNets := ms.core.localNets
	cfg.Cluster = localnet.StateSource{Networks: localNets}
	cfg.Control = localnet.Control{Networks: localNets}
	cfg.Peers = localnet.Peers{Peers: localnet.NoPeers{}, Local: localNets}
	cfg.Tunnels = noTunnels{}

	standalone := &standaloneAgent{tasks: tasks{failed: ms.core.fail}}
	if standalone.agent, err = agent.New(cfg); err != nil {
		return err
	}
	standalone.tasks.start("agent", standalone.agent.Run)

	ms.mu.Lock()
	ms.standalone = standalone
	ms.mu.Unlock()
	return nil
}

// runStandalone puts a node that is not in a cluster into standalone mode: node-local networks keep
// running, and all other kernel state is removed.
func (ms *membership) runStandalone() error {
	if ms.core.localNets.Any() {
		return ms.startStandalone()
	}
	ms.core.resolver.Clear()
	ms.core.reconciler.Set(datapath.Config{})
	return nil
}

// awaitStandalone waits until the kernel has only the state that a standalone node needs.
func (ms *membership) awaitStandalone(ctx context.Context) error {
	if standalone := ms.currentStandalone(); standalone != nil {
		return standalone.agent.WaitApplied(ctx)
	}
	generation := ms.core.reconciler.Set(datapath.Config{})
	return host.WithKind(ms.core.reconciler.Wait(ctx, generation))
}

// stopStandalone stops the standalone agent, leaving its kernel state in place.
func (ms *membership) stopStandalone() {
	standalone := ms.currentStandalone()
	if standalone == nil {
		return
	}
	standalone.stop()

	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.standalone = nil
}

// resumeStandalone restarts the standalone agent if it was stopped for an init, join or restore
// that then failed. The caller must hold ms.changeMu.
func (ms *membership) resumeStandalone() error {
	if standalone := ms.currentStandalone(); standalone == nil || !standalone.stopped {
		return nil
	}
	ms.stopStandalone()
	return ms.runStandalone()
}

func (s *standaloneAgent) stop() {
	s.stopped = true
	s.tasks.stop()
}

// currentStandalone returns the standalone agent, or nil.
func (ms *membership) currentStandalone() *standaloneAgent {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.standalone
}

// agent returns the standalone or the member's agent, or an error that explains why neither is
// running.
func (ms *membership) agent() (*agent.Agent, error) {
	if standalone := ms.currentStandalone(); standalone != nil {
		return standalone.agent, nil
	}
	m, err := ms.joined()
	if err != nil {
		return nil, err
	}
	return m.agent, nil
}

// noTunnels is the empty set of WireGuard tunnels of a standalone node.
type noTunnels struct{}

func (noTunnels) Tunnels() plan.Tunnels    { return plan.Tunnels{} }
func (noTunnels) Changed() <-chan struct{} { return nil }
