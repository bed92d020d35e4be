package plan

import (
	"github.com/heddle-net/heddle/datapath"
)

// addIPvlan adds workloads that share their parent's MAC and are distinguished by IP address. They are
// either on the parent's segment or routed through this host, in which case the external router
// needs a route to them.
func addIPvlan(c *datapath.Config, v View, n Network, local []Endpoint) {
	parent := addParent(c, v, n)
	for _, e := range local {
		addChild(c, n, e, datapath.Link{
			Kind:  datapath.IPvlan,
			Child: datapath.Child{Parent: parent, Mode: n.Mode(), Flag: n.Flag()},
		}, local)
	}
}
