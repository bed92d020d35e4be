//go:build linux

package robustness

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// downtime is longer than gossip and the managers need to declare a node down.
const downtime = 12 * time.Second

// neededLevel is the feature level of the newest feature that an event uses.
const neededLevel = 13

const backupFile = "/var/lib/heddle/cluster.backup" // on the disk that survives a reboot

var hostActions = map[string]action{
	"restart": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.stopDaemon(s.Host, s.Value)
		b.startDaemon(s.Host)
	},
	"upgrade": upgrade,
	"stop": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.stopUnit(s.Host, s.Value)
	},
	"stop-managers": func(b *testbed, c *model.Cluster, s model.Step) {
		for _, name := range c.Managers() {
			b.stopUnit(name, s.Value)
		}
	},
	"partition": partition,
	"power-off": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.powerOff(s.Host)
	},
	"downtime": func(b *testbed, _ *model.Cluster, _ model.Step) {
		b.note(outsideHost, "sleep %.0f", downtime.Seconds())
		select {
		case <-time.After(downtime):
		case <-b.ctx.Done():
		}
	},
	"repair":   repair,
	"drain":    drain,
	"activate": activate,
	"promote": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "node", "promote", s.Host)
	},
	"demote": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "node", "demote", s.Host)
	},
	"key-rotate": func(b *testbed, _ *model.Cluster, s model.Step) {
		b.heddle(s.Host, "key", "rotate")
	},
	"ca-rotate": func(b *testbed, c *model.Cluster, _ model.Step) {
		b.manage(c, "ca", "rotate")
	},
	"backup": func(b *testbed, c *model.Cluster, _ model.Step) {
		b.manage(c, "backup", backupFile, "--plain", "--force")
	},
	"restore": func(b *testbed, c *model.Cluster, _ model.Step) {
		manager := c.Managers()[0]
		b.stopDaemon(manager, "kill")
		b.run(manager, "truncate", "--size", "5000", "/var/lib/heddle/raft/raft.db")
		b.startDaemon(manager)
		b.heddle(manager, "restore", backupFile, "--yes")
	},
	"recover": func(b *testbed, _ *model.Cluster, _ model.Step) {
		for _, name := range model.LostManagers {
			b.powerOff(name)
		}
		b.heddle(model.Survivor, "recover", "--yes")
		for _, name := range model.LostManagers {
			b.boot(name, allFiles)
			b.join(name, model.Survivor, false)
		}
	},
	"rejoin": func(b *testbed, c *model.Cluster, s model.Step) {
		if s.Value == "leave" {
			b.heddle(s.Host, "leave", "--force")
		} else {
			b.powerOff(s.Host)
			b.manage(c, "node", "rm", "--force", s.Host)
			b.boot(s.Host, allFiles)
		}
		b.join(s.Host, c.Managers()[0], false)
	},
}

// upgrade installs this build. After the last node, it waits until the new features can be used.
func upgrade(b *testbed, c *model.Cluster, s model.Step) {
	b.stopDaemon(s.Host, "term")
	b.note(s.Host, "make install")
	b.host(s.Host).Install(b.binary)
	b.startDaemon(s.Host)

	if _, after := c.Apply(s); !after.Upgraded() {
		return
	}
	const sameVersions = `test "$(heddle node ls --format '{{.Version}}' | sort -u | wc -l)" = 1`
	b.await("the managers know of the upgrade", func(ctx context.Context) error {
		script := fmt.Sprintf(`%s && test "$(heddle status --format '{{.Level}}')" -ge %d`, sameVersions, neededLevel)
		return b.host(c.Managers()[0]).Run(ctx, "sh", "-c", script)
	})
}

// drain does not wait for open connections, because the monitor keeps them to see that they survive.
func drain(b *testbed, c *model.Cluster, s model.Step) {
	switch s.Value {
	case "itself":
		b.heddle(s.Host, "node", "drain", "--timeout", "0")
	case "manager":
		b.manage(c, "node", "drain", s.Host, "--timeout", "0")
	default:
		b.manage(c, "node", "update", s.Host, "--availability", "drain")
	}
	b.awaitClusterState(c)
	b.awaitBackends(c, s)
}

func activate(b *testbed, c *model.Cluster, s model.Step) {
	if s.Value == "update" {
		b.manage(c, "node", "update", s.Host, "--availability", "active")
		return
	}

	// The command waits for health checks, but a container that starts listens only after the step.
	timeout := settleTimeout
	for _, w := range c.Workloads {
		if w.Host == s.Host && (w.Stranded || !w.IsReady()) {
			timeout = 0
		}
	}
	b.manage(c, "node", "activate", s.Host, "--timeout", timeout.String())
}

// partition cuts a node off from the other nodes. The outside host still reaches it.
func partition(b *testbed, _ *model.Cluster, s model.Step) {
	b.note(s.Host, "(is cut off from the other nodes)")
	b.must(b.lab.Partition(b.onSwitch(s.Host), b.onSwitch(nodesExcept(s.Host)...)))
}

func nodesExcept(node string) []string {
	return slices.DeleteFunc(slices.Clone(model.Nodes), func(name string) bool { return name == node })
}

// onSwitch returns the hosts that connect nodes to the switch.
func (b *testbed) onSwitch(nodes ...string) (hosts []*lab.Host) {
	for _, name := range nodes {
		if name == model.NATedNode {
			name = routerHost
		}
		hosts = append(hosts, b.host(name))
	}
	return hosts
}

func repair(b *testbed, c *model.Cluster, _ model.Step) {
	for _, name := range c.Impaired() {
		h := c.Hosts[name]
		if h.Removed && h.Fault != model.PoweredOff {
			b.powerOff(name)
		}

		switch {
		case h.Fault != model.DaemonStopped && h.Fault != model.PoweredOff:
			b.note(name, "(is reconnected)")
			b.must(b.lab.EndPartitions())
		case h.Removed: // it is reinstalled once the others are back
		case h.Fault == model.DaemonStopped:
			b.startDaemon(name)
		default:
			b.boot(name)
			b.bootGuests(c, name)
		}
	}

	for _, name := range c.RemovedHosts() {
		b.boot(name, allFiles)
		b.join(name, c.Managers()[0], false)
	}
}

func (b *testbed) bootGuests(c *model.Cluster, host string) {
	for name, w := range c.Workloads {
		if w.Host == host && w.Kind == model.VM {
			b.bootGuest(host, name)
		}
	}
}

// awaitClusterState waits until the nodes that can hear of changes have the same cluster state.
func (b *testbed) awaitClusterState(c *model.Cluster) {
	if !c.HasQuorum() {
		return
	}
	b.await("all nodes have the same cluster state", func(ctx context.Context) error {
		revisions := map[string]uint64{}
		var distinct []uint64
		for _, name := range slices.DeleteFunc(slices.Clone(model.Nodes), func(n string) bool { return !c.Informed(n) }) {
			status, err := b.status(ctx, name)
			if err != nil {
				return err
			}
			revisions[name] = status.Revision
			distinct = slices.Compact(append(distinct, status.Revision))
		}
		if len(distinct) > 1 {
			return fmt.Errorf("their revisions are %v", revisions)
		}
		return nil
	})
}
