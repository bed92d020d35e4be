//go:build linux

package daemon

import (
	"time"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/diag/capacity"
)

// readCapacity returns how full the kernel's tables are.
func (d *Daemon) readCapacity() capacity.Usage {
	usage := capacity.Read(d.core.kernel, d.core.reconciler.Wanted(), d.core.fastPath, d.core.socketLB)
	usage.NATFailures = d.natHistory.Observe(time.Now(), usage.Conntrack)
	return usage
}

// namespaceUsers returns the network or workload in each namespace, by the namespace's path.
func (d *Daemon) namespaceUsers() map[string]string {
	users := map[string]string{}
	for _, network := range (dockerNode{d}).Networks() {
		users[datapath.Namespace{Name: network.NamespaceName()}.NS().Path] = "network " + network.Name
	}
	if table := d.core.resolver.Table(); table != nil {
		for _, client := range table.Clients() {
			users[client.Namespace.Path] = "workload " + client.Endpoints[0].Workload
		}
	}
	return users
}
