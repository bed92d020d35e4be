package plan

import (
	"github.com/heddle-net/heddle/datapath"
)

// addMacvlan adds workloads to a segment of the host, each with its own MAC. In passthru mode, a
// single workload takes over the parent and its MAC.
func addMacvlan(c *datapath.Config, v View, n Network, local []Endpoint) {
	parent := addParent(c, v, n)
	for _, e := range local {
		addChild(c, n, e, datapath.Link{
			Kind: datapath.Macvlan, MAC: datapath.MAC(e.MAC),
			Child: datapath.Child{Parent: parent, Mode: n.Mode()},
		}, local)
	}
}
