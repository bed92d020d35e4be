//go:build linux

package doctor

import (
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
	"github.com/heddle-net/heddle/overlay/problem"
)

// readFirewall records in k what blocks the ports, ICMP echo requests, or traffic that the host
// forwards for workloads.
func (kr kernelReader) readFirewall(ports []datapath.Port, k *Kernel) {
	var egress datapath.Egress
	if kr.desired.Egress != (datapath.Egress{}) {
		egress = plan.Egress()
	}
	var err error
	if k.FirewallProblems, err = kr.kernel.FirewallProblems(egress, kr.sources, ports...); err != nil {
		k.FirewallErr = err.Error()
	}
	k.Exposures, _ = kr.kernel.Exposures(egress, publicPorts(datapath.TablesOf[datapath.PublishedPorts](kr.desired), nil)) // it fails as above
	if len(ports) == 0 {
		return
	}

	echo := datapath.Port{Proto: "icmp", At: ports[0].At, Link: ports[0].Link}
	if echo.At.Is6() {
		echo.Proto = "ipv6-icmp"
	}
	k.EchoProblems, _ = kr.kernel.FirewallProblems(datapath.Egress{}, kr.sources, echo) // a failure was recorded above
}

func firewall(k Kernel) (out findings) {
	const name = "firewall"
	if k.FirewallErr != "" {
		return finding(name, overlay.Warning, "", "cannot read the host's firewall rules: %s",
			k.FirewallErr)
	}

	for _, p := range k.FirewallProblems {
		out.add(name, overlay.Problem, p.Remedy.Command, "%s%s", p.Summary(), saveHint(p.Remedy))
		if p.Port == "" || slices.Contains(k.FramePorts, p.Port) {
			out.lastIs(problem.HostFirewall, problem.Subject{})
		}
	}
	for _, p := range k.EchoProblems {
		out.add(name, overlay.Warning, p.Remedy.Command,
			"%s; other nodes need ICMP echo to measure the path MTU", p.Summary())
	}
	return append(out, exposedPorts(k.Exposures)...).orGood(name, "found no rule that blocks heddle")
}

func saveHint(r ruleset.Remedy) string {
	if r.Temporary {
		return " (save the ruleset after the fix, or a reboot undoes it)"
	}
	return ""
}
