//go:build linux

package robustness

import (
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// declare applies a file, after which the cluster must match it.
func (b *testbed) declare(c *model.Cluster, file string) {
	const path = "/run/cluster.toml"
	b.writeFile(c.HealthyManagers()[0], path, file)
	b.manage(c, "apply", path)
	b.manage(c, "apply", "--dry-run", path)
}

// serviceFile declares a step's service. It undoes the service's tunings, because it omits them.
func (b *testbed) serviceFile(c *model.Cluster, s model.Step, hasAllowlist bool, published ...string) string {
	file := fmt.Sprintf("[[service]]\nname = %q\nnetwork = %q\npublish = [", s.Service, s.Network)
	for _, port := range published {
		file += fmt.Sprintf("'%s:80',", port)
	}
	file += "]\n"
	file += fmt.Sprintf("label = ['%s']\n", strings.Join(routeLabels(s.Service), "', '"))

	if c.Services[s.Service].TCPOnly {
		file += "port = '80'\n"
	}
	if c.Services[s.Service].ClosesConnections {
		file += fmt.Sprintf("close-after = %q\n", model.CloseAfter)
	}
	if nodes := c.Services[s.Service].IngressNodes; nodes != nil {
		file += fmt.Sprintf("ingress-node = ['%s']\n", strings.Join(nodes, "', '"))
	}
	if hasAllowlist {
		file += fmt.Sprintf("allow-from = %q\n", b.addr(outsideHost))
	}
	return file
}

func declareService(b *testbed, c *model.Cluster, s model.Step) {
	b.declare(c, b.serviceFile(c, s, s.Value == model.Customer, c.Services[s.Service].Port))
}

// declareConcurrently applies two files at once. One removes a service's port and its allowlist, and
// the other adds a port, so a mix of both would be open to everyone.
func declareConcurrently(b *testbed, c *model.Cluster, s model.Step) {
	manager, port := c.HealthyManagers()[0], c.Services[s.Service].Port
	b.writeFile(manager, "/run/closed.toml", b.serviceFile(c, s, false))
	b.writeFile(manager, "/run/wider.toml", b.serviceFile(c, s, true, port, "8200"))

	b.sh(manager, "heddle apply /run/closed.toml & heddle apply /run/wider.toml; wait $!")
	b.sh(manager, "heddle apply --dry-run /run/closed.toml || heddle apply --dry-run /run/wider.toml")
	b.declare(c, b.serviceFile(c, s, true, port))
}

// declareInVain applies a file that would remove a service's allowlist, but whose last service the
// managers refuse.
func declareInVain(b *testbed, c *model.Cluster, s model.Step) {
	const path, foreignAddr = "/run/refused.toml", "198.51.100.9"
	manager := c.HealthyManagers()[0]
	refused := fmt.Sprintf("[[service]]\nname = 'stray'\nnetwork = %q\nvip = %q\n", s.Network, foreignAddr)
	b.writeFile(manager, path, b.serviceFile(c, s, false, c.Services[s.Service].Port)+refused)

	before := b.manage(c, "export")
	b.refuse(manager, foreignAddr, "heddle", "apply", path)
	if after := b.manage(c, "export"); after != before {
		b.must(fmt.Errorf("a failed apply changed the definitions from\n%s\nto\n%s", before, after))
	}
}
