//go:build linux

package doctor

import (
	"fmt"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/plan"
)

// OtherSoftware is what other programs do to the links between the host and its networks.
type OtherSoftware struct {
	Routes    []hostinfo.ForeignRoute
	HasDhcpcd bool // it is running
	// TailscaleMasquerades is set only if the host has published ports.
	TailscaleMasquerades bool
}

// TailscaleNATChain has Tailscale's masquerade rule, in both of its firewall modes, and is otherwise empty.
const TailscaleNATChain = "ts-postrouting"

// otherSoftware ignores errors, which the checks of the kernel state and the firewall report.
func (kr kernelReader) otherSoftware() (o OtherSoftware) {
	o.Routes, _ = kr.kernel.LinkLocalRoutes(plan.UplinkPrefix)
	o.HasDhcpcd = len(o.Routes) > 0 && processNames()["dhcpcd"]

	if ports, _ := datapath.TableIn[datapath.PublishedPorts](kr.desired, datapath.NS{}); !datapath.IsEmpty(ports) {
		o.TailscaleMasquerades, _ = kr.kernel.HasNATRules(TailscaleNATChain)
	}
	return o
}

func linkLocalRoutes(k Kernel) findings {
	if len(k.Others.Routes) == 0 {
		return nil
	}

	var routes, deletions []string
	for _, r := range k.Others.Routes {
		routes = append(routes, fmt.Sprintf("%s into %s", r.Prefix, r.Link))
		deletions = append(deletions, shell.Command("ip route flush exact %s dev %s", r.Prefix, r.Link))
	}

	remove := strings.Join(deletions, " && ")
	program, fix := "another program", remove+"   # and make your DHCP client ignore hd-* and heddle*"
	if k.Others.HasDhcpcd {
		// At the end of the file, the line could belong to the section of one interface. A reload would not
		// release the interfaces that dhcpcd already has.
		program, fix = "dhcpcd", `sed -i '1i denyinterfaces hd-* heddle*' /etc/dhcpcd.conf && systemctl restart dhcpcd && `+remove
	}
	return finding("link-local routes", overlay.Problem, fix,
		"%s routes %s, so the host and its workloads may not reach those addresses, such as a cloud's metadata service",
		program, overlay.Several(routes))
}

func tailscale(k Kernel) findings {
	if !k.Others.TailscaleMasquerades {
		return nil
	}
	return finding("Tailscale", overlay.Warning,
		"tailscale set --snat-subnet-routes=false   # a subnet router or exit node then needs its own masquerade rule",
		"the chain `%s` masquerades Tailscale's clients of published ports: backends see a link-local or transit address instead, and a policy must allow both the client and `host`",
		TailscaleNATChain)
}
