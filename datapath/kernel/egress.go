package kernel

import (
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Values of accept_ra. A host that forwards IPv6 accepts router advertisements only with raAlways;
// without it, the host's own addresses and default route would expire.
const (
	raOnHosts = "1"
	raAlways  = "2"
)

// Writing forwardAll6 also sets the default for new links, even if forwarding was already enabled.
// heddle resets that default, so that sentinel6 holds until another process enables forwarding
// (docs/dev/decisions/0038).
const (
	forwardAll6  sysctl.Setting = "net/ipv6/conf/all/forwarding=1"
	sentinel6    sysctl.Setting = "net/ipv6/conf/default/forwarding=0"
	noForwarding sysctl.Setting = "net/ipv4/conf/all/forwarding=0"
)

func acceptRA(link, value string) sysctl.Setting {
	return sysctl.Setting("net/ipv6/conf/" + link + "/accept_ra=" + value)
}

// linksWithAcceptRA returns the names of the host's links whose accept_ra is value. The result may
// include "default", which new links inherit.
func linksWithAcceptRA(links []hostLink, value string) (names []string) {
	for _, l := range append(slices.Clip(links), hostLink{name: "default"}) {
		if acceptRA(l.name, value).IsSet() {
			names = append(names, l.name)
		}
	}
	return names
}

// egress enables and disables forwarding for workloads on the host.
type egress struct {
	tables   *nft.Tables
	settings *settingsWatch
	host     func() (*rtnl.Conn, error) // the host's namespace, which stays open
}

// egressPlan is the configuration that egress needs, given the host's current state.
type egressPlan struct {
	host     *os.File // the host's namespace
	guards   nft.ForwardingGuards
	settings []sysctl.Setting // all settings to watch
	missing  []sysctl.Setting // the settings to write, in order
}

// want adds a setting and reports whether it has to be written.
func (p *egressPlan) want(s sysctl.Setting) bool {
	p.settings = append(p.settings, s)
	if s.IsSetOrAbsent() {
		return false
	}
	p.missing = append(p.missing, s)
	return true
}

// plan inspects the host. Existing forwarding guards are kept for as long as they are needed.
func (g egress) plan(e datapath.Egress) (p egressPlan, err error) {
	prev, _, err := g.tables.ForwardingGuards()
	if err != nil {
		return p, err
	}
	host, err := g.host()
	if err != nil {
		return p, err
	}
	links, err := hostLinks(host, e.Uplinks)
	if err != nil {
		return p, err
	}

	p.host = host.File
	err = netns.Do(p.host, func() error {
		p.forward4(links, prev)
		p.forward6(links, prev, e.HasIPv6())
		return nil
	})
	return p, err
}

// forward4 enables IPv4 forwarding on every link that has an address.
func (p *egressPlan) forward4(links []hostLink, prev nft.ForwardingGuards) {
	forwardsAll := !noForwarding.IsSet()
	if !forwardsAll { // watched but never written: the guards are removed when it changes
		p.settings = append(p.settings, noForwarding)
	}

	for _, l := range links {
		if l.uplink {
			for _, s := range uplinkSysctls(l.name) {
				p.want(s)
			}
			continue
		}
		written := (l.has4 || l.has6) && p.want(forwarding(l.name))
		if !forwardsAll && (written || slices.Contains(prev.Links, l.name)) {
			p.guards.Links = append(p.guards.Links, l.name)
		}
	}
	slices.Sort(p.guards.Links)
}

// forward6 enables IPv6 forwarding if both a network and the host have IPv6.
func (p *egressPlan) forward6(links []hostLink, prev nft.ForwardingGuards, needed bool) {
	needed = needed && slices.ContainsFunc(links, func(l hostLink) bool { return l.has6 && !l.uplink })
	enable := needed && !forwardAll6.IsSetOrAbsent()
	switch {
	case prev.All6 && !isTakenOver6(prev):
		p.guards.All6 = true
		p.guards.RA = prev.RA
		p.guards.Sentinel6 = prev.Sentinel6 && !enable
	case prev.All6:
		p.missing = append(p.missing, restoreRA(links, prev)...)
	case enable:
		p.guards.All6 = true
		p.guards.RA = linksWithAcceptRA(links, raAlways)
		slices.Sort(p.guards.RA) // as it will be read back
	}

	if p.guards.All6 {
		for _, name := range append(linksWithAcceptRA(links, raOnHosts), linksWithAcceptRA(links, raAlways)...) {
			p.want(acceptRA(name, raAlways))
		}
		if enable || forwardAll6.IsSet() {
			p.settings = append(p.settings, sentinel6)
		}
	}

	if needed {
		p.want(forwardAll6)
	}

	if p.guards.All6 && !p.guards.Sentinel6 {
		p.missing = append(p.missing, sentinel6)
		// A link's own setting only selects router behaviour in neighbour discovery.
		for _, l := range links {
			if asHost := sysctl.Setting("net/ipv6/conf/" + l.name + "/forwarding=0"); asHost.IsSet() {
				p.missing = append(p.missing, asHost)
			}
		}
	}
}

// isTakenOver6 reports whether another process enabled IPv6 forwarding after heddle did.
func isTakenOver6(prev nft.ForwardingGuards) bool {
	return prev.Sentinel6 && !sentinel6.IsSetOrAbsent() && forwardAll6.IsSet()
}

// restoreRA returns the settings that undo heddle's changes to accept_ra.
func restoreRA(links []hostLink, prev nft.ForwardingGuards) (restore []sysctl.Setting) {
	for _, name := range linksWithAcceptRA(links, raAlways) {
		if !slices.Contains(prev.RA, name) {
			restore = append(restore, acceptRA(name, raOnHosts))
		}
	}
	return restore
}

// forwarding returns the setting that forwards IPv4 packets arriving on link.
func forwarding(link string) sysctl.Setting {
	return sysctl.Setting("net/ipv4/conf/" + link + "/forwarding=1")
}

// uplinkSysctls returns the settings for the host's end of an uplink. They forward its traffic, and
// let replies reach host processes that connected to a published port on 127.0.0.1.
//
// The heddle-localnet table drops packets that other hosts send to a loopback address, because
// published ports are translated before the kernel would reject them. accept_local is needed
// because replies carry the host's address while they are routed; see replyRoutingChains in package
// nft.
func uplinkSysctls(link string) []sysctl.Setting {
	setting := func(name, value string) sysctl.Setting {
		return sysctl.Setting("net/ipv4/conf/" + link + "/" + name + "=" + value)
	}
	return []sysctl.Setting{
		forwarding(link), setting("route_localnet", "1"), setting("accept_local", "1"), setting("rp_filter", "2"),
	}
}

// prepareUplink sets up the host's end of an uplink.
func (g egress) prepareUplink(link string) error {
	list := uplinkSysctls(link)
	host, err := g.host()
	if err != nil {
		return err
	}
	defer g.settings.add(datapath.NS{}, list...)
	return netns.Do(host.File, func() error { return sysctl.Write(list) })
}

// hostLink is a link of the host.
type hostLink struct {
	name               string
	uplink, has4, has6 bool // has4 and has6 refer to global addresses
	onlyVeths          bool // it is a bridge with ports, which are all veths
}

// isContainerBridge6 reports whether the host is the IPv6 gateway of containers on l. netavark and
// the CNI bridge plugin disable accept_ra on the bridges that they create.
func (l hostLink) isContainerBridge6() bool {
	return l.onlyVeths && l.has6 && acceptRA(l.name, "0").IsSet()
}

// hostLinks returns the host's links, except for loopback and the links that attach the host itself
// as a workload.
func hostLinks(host *rtnl.Conn, uplinks string) (out []hostLink, err error) {
	links, err := host.Links()
	if err != nil {
		return nil, err
	}

	addrs, err := host.Addresses()
	has4, has6 := map[int32]bool{}, map[int32]bool{}
	for _, a := range addrs {
		if a.Scope == unix.RT_SCOPE_UNIVERSE {
			has4[a.Index] = has4[a.Index] || a.Prefix.Addr().Is4()
			has6[a.Index] = has6[a.Index] || a.Prefix.Addr().Is6()
		}
	}

	hasVeth, hasOther := map[int32]bool{}, map[int32]bool{}
	for _, l := range links {
		isVeth := l.Kind == string(datapath.Veth)
		hasVeth[l.Master] = hasVeth[l.Master] || isVeth
		hasOther[l.Master] = hasOther[l.Master] || !isVeth
	}

	for _, l := range links {
		onlyVeths := l.Kind == string(datapath.Bridge) && hasVeth[l.Index] && !hasOther[l.Index]
		uplink := strings.HasPrefix(l.Name, uplinks)
		if l.Name != "lo" && (uplink || !l.Ours()) {
			out = append(out, hostLink{
				name:      l.Name,
				uplink:    uplink,
				has4:      has4[l.Index],
				has6:      has6[l.Index],
				onlyVeths: onlyVeths,
			})
		}
	}
	return out, err
}

// set writes the egress rules, and only then enables forwarding.
func (g egress) set(e datapath.Egress) error {
	p, err := g.plan(e)
	if err != nil {
		return err
	}
	if err := g.tables.SetEgress(e, p.guards); err != nil {
		return err
	}

	if err := netns.Do(p.host, func() error { return sysctl.Write(p.missing) }); err != nil {
		return err
	}

	// Recorded only now, so that a crash between the writes is not mistaken for a takeover.
	if p.guards.All6 && !p.guards.Sentinel6 {
		p.guards.Sentinel6 = true
		if err := g.tables.SetEgress(e, p.guards); err != nil {
			return err
		}
	}

	g.settings.watch(datapath.NS{}, watchedSettings{p.host, p.settings})
	return g.tables.AcceptUplinks(e.Uplinks)
}

// read returns want if its rules and settings are all in place, and otherwise a different value.
func (g egress) read(want datapath.Egress) (e datapath.Egress, err error) {
	if want == (datapath.Egress{}) {
		g.settings.forget(datapath.NS{})
		_, exists, err := g.tables.ForwardingGuards()
		if exists {
			e.Uplinks = "unwanted"
		}
		return e, ignoreUnsupported(err)
	}

	p, err := g.plan(want)
	if err != nil {
		return e, ignoreUnsupported(err)
	}
	current, err := g.tables.IsEgressCurrent(want, p.guards)
	if err == nil && len(p.missing) == 0 {
		g.settings.watch(datapath.NS{}, watchedSettings{p.host, p.settings})
		if current {
			e = want
		}
	}
	return e, ignoreUnsupported(err)
}

// ignoreUnsupported returns nil if err says that the kernel lacks a feature. That is not a failure
// to read; it is reported when the feature is first used.
func ignoreUnsupported(err error) error {
	if datapath.FaultOf(err) == datapath.Unsupported {
		return nil
	}
	return err
}

// del undoes set, including the forwarding that heddle enabled.
func (g egress) del() error {
	host, err := g.host()
	if err != nil {
		return err
	}
	links, err := hostLinks(host, "")
	if err != nil {
		return err
	}
	prev, _, err := g.tables.ForwardingGuards()
	if err != nil {
		return err
	}

	err = netns.Do(host.File, func() error {
		var restore []sysctl.Setting
		if noForwarding.IsSet() {
			for _, name := range prev.Links {
				restore = append(restore, sysctl.Setting("net/ipv4/conf/"+name+"/forwarding=0"))
			}
		}
		// A container engine that found forwarding enabled relies on it, and would have enabled it.
		if prev.All6 && !slices.ContainsFunc(links, hostLink.isContainerBridge6) {
			if !isTakenOver6(prev) {
				restore = append(restore, "net/ipv6/conf/all/forwarding=0")
			}
			restore = append(restore, restoreRA(links, prev)...)
		}
		return sysctl.Write(restore)
	})
	if err != nil {
		return err
	}
	return g.tables.DelEgress()
}
