//go:build linux

package robustness

import (
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// manage runs heddle on a manager that is up.
func (b *testbed) manage(c *model.Cluster, args ...string) string {
	return b.heddle(c.HealthyManagers()[0], args...)
}

var settingActions = map[string]action{
	"policy-apply": func(b *testbed, c *model.Cluster, s model.Step) {
		b.writeFile(c.HealthyManagers()[0], "/run/policy.toml", model.Policy(s.Value).File())
		b.manage(c, "policy", "apply", s.Network, "/run/policy.toml")
	},
	"declare-policy": func(b *testbed, c *model.Cluster, s model.Step) {
		b.writeFile(c.HealthyManagers()[0], "/run/policy.toml", model.Policy(s.Value).File())
		b.declare(c, fmt.Sprintf("[[policy]]\nnetwork = %q\nfile = 'policy.toml'\n", s.Network))
	},
	"declare-service": declareService,
	"declare-race":    declareConcurrently,
	"declare-refused": declareInVain,
	"policy-rm": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "policy", "rm", s.Network)
	},
	"subnet-add": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "network", "update", s.Network, "--subnet", model.Subnets[s.Network]+".1.0/24")
	},
	"multicast": func(b *testbed, c *model.Cluster, s model.Step) {
		flags, isSwitch := map[string][]string{"on": {"--multicast"}, "off": {"--multicast=false"}}[s.Value]
		if !isSwitch {
			flags = []string{"--multicast", "--multicast-rate", s.Value}
		}
		b.manage(c, append([]string{"network", "update", s.Network}, flags...)...)
	},
	"egress-create": func(b *testbed, c *model.Cluster, s model.Step) {
		gateway := "--node=" + s.Value
		if s.Value == model.Floating {
			gateway = "--address=" + egressFloating.String()
		}
		b.manage(c, append([]string{"egress", "create", "partner", "--network", s.Network, gateway}, attachFlags(s.Options)...)...)
	},
	"egress-rm": func(b *testbed, c *model.Cluster, _ model.Step) {
		b.manage(c, "egress", "rm", "partner")
	},
	"service-create": func(b *testbed, c *model.Cluster, s model.Step) {
		_, after := c.Apply(s)
		service := after.Services[s.Service]
		args := []string{"service", "create", s.Service, "--network", s.Network}
		for _, label := range routeLabels(s.Service) {
			args = append(args, "--label", label)
		}
		if service.TCPOnly {
			args = append(args, "--port", "80")
		}
		if service.Port != "" {
			args = append(args, "--publish", service.Port+":80")
		}
		b.manage(c, args...)
	},
	"service-rm": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "service", "rm", s.Service)
	},
	"service-unpublish": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "service", "update", s.Network+"/"+s.Service, "--publish-rm", c.Services[s.Service].Port)
	},
	"service-publish": func(b *testbed, c *model.Cluster, s model.Step) {
		service := c.Services[s.Service]
		b.manage(c, "service", "update", service.Networks[0]+"/"+s.Service, "--publish-add", service.Port+":80")
	},
	"service-nodes": func(b *testbed, c *model.Cluster, s model.Step) {
		_, after := c.Apply(s)
		b.manage(c, "service", "update", s.Network+"/"+s.Service, "--ingress-node", strings.Join(after.Services[s.Service].IngressNodes, ","))
	},
	"service-allow": func(b *testbed, c *model.Cluster, s model.Step) {
		from := strings.Replace(s.Value, model.Customer, b.addr(outsideHost), 1)
		b.manage(c, "service", "update", s.Network+"/"+s.Service, "--allow-from", from)
	},
	"service-tune": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, append([]string{"service", "update", s.Network + "/" + s.Service}, strings.Fields(serviceTunings[s.Value])...)...)
	},
	"service-network-add": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "service", "update", s.Service, "--network-add", s.Network)
	},
	"service-network-rm": func(b *testbed, c *model.Cluster, s model.Step) {
		b.manage(c, "service", "update", s.Service, "--network-rm", s.Network)
	},
	"chores": func(b *testbed, c *model.Cluster, s model.Step) {
		chores[s.Value](b, c)
	},
	"check": func(*testbed, *model.Cluster, model.Step) {}, // the run checks once the step has settled
}

var serviceTunings = map[string]string{
	"affinity":    "--affinity client",
	"no-affinity": "--affinity none",
	"health":      "--health tcp --health-port 80 --health-timeout 10s",
	"no-health":   "--health none",
	"label":       "--label team=a",
}
