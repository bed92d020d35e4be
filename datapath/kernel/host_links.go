package kernel

import (
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// hostLink is a link of the host.
type hostLink struct {
	name      string
	isUplink  bool
	hasIPv4   bool // it has a global IPv4 address
	hasIPv6   bool // it has a global IPv6 address
	onlyVeths bool // it is a bridge with ports, which are all veths
}

// isContainerBridge6 reports whether the host is the IPv6 gateway of containers on l. netavark and
// the CNI bridge plugin disable accept_ra on the bridges that they create.
func (l hostLink) isContainerBridge6() bool {
	return l.onlyVeths && l.hasIPv6 && acceptRA(l.name, raNever).IsSet()
}

// hostLinks returns the host's links, except for loopback and the links that attach the host itself
// as a workload.
func hostLinks(host *rtnl.Conn, uplinkPrefix string) ([]hostLink, error) {
	links, err := host.Links()
	if err != nil {
		return nil, err
	}
	addrs, err := host.Addresses()
	if err != nil {
		return nil, err
	}

	hasIPv4, hasIPv6 := map[int32]bool{}, map[int32]bool{}
	for _, addr := range addrs {
		if addr.Scope != unix.RT_SCOPE_UNIVERSE {
			continue
		}
		switch ip := addr.Prefix.Addr(); {
		case ip.Is4():
			hasIPv4[addr.Index] = true
		case ip.Is6():
			hasIPv6[addr.Index] = true
		}
	}

	hasVethPort, hasOtherPort := map[int32]bool{}, map[int32]bool{}
	for _, link := range links {
		if link.Kind == string(datapath.Veth) {
			hasVethPort[link.Master] = true
		} else {
			hasOtherPort[link.Master] = true
		}
	}

	var result []hostLink
	for _, link := range links {
		isUplink := strings.HasPrefix(link.Name, uplinkPrefix)
		attachesHost := link.Ours() && !isUplink
		if link.Name == "lo" || attachesHost {
			continue
		}

		isBridge := link.Kind == string(datapath.Bridge)
		result = append(result, hostLink{
			name:      link.Name,
			isUplink:  isUplink,
			hasIPv4:   hasIPv4[link.Index],
			hasIPv6:   hasIPv6[link.Index],
			onlyVeths: isBridge && hasVethPort[link.Index] && !hasOtherPort[link.Index],
		})
	}
	return result, nil
}
