//go:build linux

package robustness

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// containerScript exits on its stop signal, except once after /linger was created.
const containerScript = "trap 'rm /linger || exit' TERM; sleep 100000 & while :; do wait; done"

var deploymentActions = map[string]action{
	"deploy": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.runInNetwork(s, "--health-cmd", "test -e /ready", "--health-interval", "1s", "--health-retries", "1")
	},
	"health": func(b *testbed, c *model.Cluster, s model.Step) {
		command := "rm"
		if model.Health(s.Value) == model.Passing {
			command = "touch"
		}
		b.docker(c.Workloads[s.Name].Host, "exec", s.Name, command, "/ready")
		b.awaitBackends(c, s)
	},
	"all-unhealthy": func(b *testbed, c *model.Cluster, s model.Step) {
		for _, name := range c.Backends(s.Service, s.Network) {
			if w := c.Workloads[name]; w.Health == "" {
				workloadActions["remove"](b, c, model.Step{Event: "remove", Name: name})
			} else {
				b.docker(w.Host, "exec", name, "rm", "-f", "/ready")
			}
		}
		b.awaitBackends(c, s)
	},
	"stop-signal": func(b *testbed, c *model.Cluster, s model.Step) {
		host := c.Workloads[s.Name].Host
		if _, after := c.Apply(s); after.IsReplaced(s.Name) {
			// As in a rollout, a drain has the signal's effect before the signal. The model has no
			// drained workloads, so the step ends with the way back.
			b.heddle(host, "endpoint", "drain", s.Name, "--grace", "0s")
			b.awaitBackends(c, s)
			defer b.heddle(host, "endpoint", "activate", s.Name, "--timeout", "0")
		}
		b.docker(host, "exec", s.Name, "touch", "/linger")
		b.docker(host, "kill", "--signal", "TERM", s.Name)
		b.awaitBackends(c, s)
	},
}

// awaitBackends waits until the nodes agree with the model on which backends are active after a
// step. Probes cannot tell, because they may miss a backend by chance.
func (b *testbed) awaitBackends(c *model.Cluster, s model.Step) {
	_, after := c.Apply(s)
	for name, service := range after.Services {
		for _, network := range service.Networks {
			want := after.Choice(name, network)
			for _, node := range clientNodes(after, network) {
				b.await(fmt.Sprintf("the active backends of %s/%s on %s are %+v", network, name, node, want), func(ctx context.Context) error {
					return b.checkActiveBackends(ctx, node, network+"/"+name, want)
				})
			}
		}
	}
}

// clientNodes returns the informed nodes that run a workload in a network.
func clientNodes(c *model.Cluster, network string) []string {
	var nodes []string
	for _, m := range members(c) {
		if w, isWorkload := c.Workloads[m.name]; isWorkload && m.network == network && c.Informed(w.Host) && !slices.Contains(nodes, w.Host) {
			nodes = append(nodes, w.Host)
		}
	}
	return nodes
}

func (b *testbed) checkActiveBackends(ctx context.Context, node, service string, want model.Choice) error {
	out, err := b.host(node).Output(ctx, "heddle", "service", "ps", service, "--stale", "--format", "json")
	if err != nil {
		return err
	}
	var backends []cluster.Backend
	if err := json.Unmarshal([]byte(out), &backends); err != nil {
		return err
	}

	var active []string
	for _, backend := range backends {
		if backend.Used {
			active = append(active, backend.Workload)
		}
	}
	if !want.Admits(active) {
		return fmt.Errorf("it has %+v", backends)
	}
	return nil
}
