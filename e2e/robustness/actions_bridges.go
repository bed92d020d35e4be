//go:build linux

package robustness

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// bridgeSubnets has the first three bytes of the addresses on each of Docker's own bridges.
var bridgeSubnets = map[string]string{model.FirstBridge: "172.30.0", model.LastBridge: "172.30.1"}

var bridgeActions = map[string]action{
	"bridge-connect": func(b *testbed, c *model.Cluster, s model.Step) {
		host, bridge := c.Workloads[s.Name].Host, s.Value
		b.sh(host, fmt.Sprintf("docker network inspect %[1]s >/dev/null 2>&1 || docker network create --subnet %[2]s.0/24 %[1]s",
			bridge, bridgeSubnets[bridge]))
		b.docker(host, "network", "connect", bridge, s.Name,
			"--ip", bridgeAddr(bridge, s.Name).String(), "--alias", model.BridgeAliases[bridge])
	},
	"bridge-disconnect": func(b *testbed, c *model.Cluster, s model.Step) {
		w := c.Workloads[s.Name]
		b.docker(w.Host, "network", "disconnect", w.Bridge, s.Name)
	},
}

// bridgeAddr returns a container's static address on a bridge, which follows from the number in its name.
func bridgeAddr(bridge, container string) netip.Addr {
	number, _ := strconv.Atoi(strings.TrimPrefix(container, "w"))
	return netip.MustParseAddr(fmt.Sprintf("%s.%d", bridgeSubnets[bridge], 100+number%100))
}
