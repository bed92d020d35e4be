package kernel

import (
	"os"
	"slices"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Values of accept_ra. A host that forwards IPv6 accepts router advertisements only with raAlways;
// without it, the host's own addresses and default route would expire.
const (
	raNever            = "0"
	raUnlessForwarding = "1"
	raAlways           = "2"
)

// Writing forwardAll6 also sets the default for new links, even if forwarding was already enabled.
// heddle resets that default, so that sentinel6 holds until another process enables forwarding
// (docs/dev/decisions/0038).
const (
	forwardAll6 sysctl.Setting = "net/ipv6/conf/all/forwarding=1"
	sentinel6   sysctl.Setting = "net/ipv6/conf/default/forwarding=0"
)

// noForwardAll4 holds unless another process has enabled IPv4 forwarding for the whole host.
const noForwardAll4 sysctl.Setting = "net/ipv4/conf/all/forwarding=0"

// ipv4Conf returns an IPv4 setting of a link.
func ipv4Conf(link, name, value string) sysctl.Setting {
	return sysctl.Setting("net/ipv4/conf/" + link + "/" + name + "=" + value)
}

// ipv6Conf returns an IPv6 setting of a link.
func ipv6Conf(link, name, value string) sysctl.Setting {
	return sysctl.Setting("net/ipv6/conf/" + link + "/" + name + "=" + value)
}

func acceptRA(link, value string) sysctl.Setting {
	return ipv6Conf(link, "accept_ra", value)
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
	openHost func() (*rtnl.Conn, error) // the host's namespace, which stays open
}

// egressPlan is the configuration that egress needs, given the host's current state.
type egressPlan struct {
	host     *os.File // the host's namespace
	guards   nft.ForwardingGuards
	settings []sysctl.Setting // all settings to watch
	missing  []sysctl.Setting // the settings to write, in order

	routesBySource bool
}

func (p *egressPlan) forRules() nft.EgressHost {
	return nft.EgressHost{Guards: p.guards, RoutesBySource: p.routesBySource}
}

// require adds a setting and reports whether it has to be written.
func (p *egressPlan) require(s sysctl.Setting) bool {
	p.settings = append(p.settings, s)
	if s.IsSetOrAbsent() {
		return false
	}
	p.missing = append(p.missing, s)
	return true
}

// plan inspects the host. Existing forwarding guards are kept for as long as they are needed.
func (e egress) plan(want datapath.Egress) (p egressPlan, err error) {
	prev, err := e.tables.ForwardingGuards()
	if err != nil {
		return p, err
	}
	host, err := e.openHost()
	if err != nil {
		return p, err
	}
	links, err := hostLinks(host, want.Uplinks)
	if err != nil {
		return p, err
	}
	routing, err := host.PolicyRouting()
	if err != nil {
		return p, err
	}

	// An IPv6 route can have a source prefix of its own, and a router has too many to search them.
	p.routesBySource = routing.BySource || want.HasIPv6()
	p.host = host.File
	err = netns.Do(p.host, func() error {
		p.forward4(links, prev)
		p.forward6(links, prev, want.HasIPv6())
		return nil
	})
	return p, err
}

// forward4 enables IPv4 forwarding on every link that has an address.
func (p *egressPlan) forward4(links []hostLink, prev nft.ForwardingGuards) {
	needsGuards := noForwardAll4.IsSet()
	if needsGuards {
		// Watched but never written: the guards are removed when it changes.
		p.settings = append(p.settings, noForwardAll4)
	}

	for _, link := range links {
		if link.isUplink {
			for _, s := range uplinkSysctls(link.name) {
				p.require(s)
			}
			continue
		}

		enabledByHeddle := slices.Contains(prev.Links, link.name)
		if link.hasIPv4 || link.hasIPv6 {
			if mustWrite := p.require(forwarding(link.name)); mustWrite {
				enabledByHeddle = true
			}
		}
		if needsGuards && enabledByHeddle {
			p.guards.Links = append(p.guards.Links, link.name)
		}
	}
	slices.Sort(p.guards.Links)
}

// forward6 enables IPv6 forwarding if both a network and the host have IPv6.
func (p *egressPlan) forward6(links []hostLink, prev nft.ForwardingGuards, networkHasIPv6 bool) {
	hostHasIPv6 := slices.ContainsFunc(links, func(l hostLink) bool { return l.hasIPv6 && !l.isUplink })
	needed := networkHasIPv6 && hostHasIPv6
	mustEnable := needed && !forwardAll6.IsSetOrAbsent()

	switch {
	case prev.All6 && !isTakenOver6(prev): // heddle enabled it, and keeps guarding it
		p.guards.All6 = true
		p.guards.RA = prev.RA
		p.guards.Sentinel6 = prev.Sentinel6 && !mustEnable
	case prev.All6: // another process has taken it over
		p.missing = append(p.missing, restoreRA(links, prev)...)
	case mustEnable:
		p.guards.All6 = true
		p.guards.RA = linksWithAcceptRA(links, raAlways)
		slices.Sort(p.guards.RA) // as it will be read back
	}

	if p.guards.All6 {
		p.keepAcceptingRA(links)
		if mustEnable || forwardAll6.IsSet() {
			p.settings = append(p.settings, sentinel6)
		}
	}
	if needed {
		p.require(forwardAll6)
	}
	if p.guards.All6 && !p.guards.Sentinel6 {
		p.placeSentinel6(links)
	}
}

// keepAcceptingRA makes the links that accept router advertisements do so while the host forwards.
func (p *egressPlan) keepAcceptingRA(links []hostLink) {
	names := linksWithAcceptRA(links, raUnlessForwarding)
	names = append(names, linksWithAcceptRA(links, raAlways)...)
	for _, name := range names {
		p.require(acceptRA(name, raAlways))
	}
}

// placeSentinel6 writes sentinel6, and restores the links' own settings that forwardAll6 overwrites.
// Those only select router behavior in neighbor discovery.
func (p *egressPlan) placeSentinel6(links []hostLink) {
	p.missing = append(p.missing, sentinel6)
	for _, link := range links {
		if asHost := ipv6Conf(link.name, "forwarding", "0"); asHost.IsSet() {
			p.missing = append(p.missing, asHost)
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
			restore = append(restore, acceptRA(name, raUnlessForwarding))
		}
	}
	return restore
}

// forwarding returns the setting that forwards IPv4 packets arriving on link.
func forwarding(link string) sysctl.Setting {
	return ipv4Conf(link, "forwarding", "1")
}

// uplinkSysctls returns the settings for the host's end of an uplink. They forward its traffic, and
// let replies reach host processes that connected to a published port on 127.0.0.1.
//
// The heddle-localnet table drops packets that other hosts send to a loopback address, because
// published ports are translated before the kernel would reject them. accept_local is needed
// because replies carry the host's address while they are routed; see replyRoutingChains in package
// nft.
func uplinkSysctls(link string) []sysctl.Setting {
	return []sysctl.Setting{
		forwarding(link),
		ipv4Conf(link, "route_localnet", "1"),
		ipv4Conf(link, "accept_local", "1"),
		ipv4Conf(link, "rp_filter", "2"),
	}
}

// prepareUplink sets up the host's end of an uplink.
func (e egress) prepareUplink(link string) error {
	host, err := e.openHost()
	if err != nil {
		return err
	}

	settings := uplinkSysctls(link)
	defer e.settings.add(hostNS, settings...)
	return netns.Do(host.File, func() error { return sysctl.Write(settings) })
}

// set writes the egress rules, and only then enables forwarding.
func (e egress) set(want datapath.Egress) error {
	plan, err := e.plan(want)
	if err != nil {
		return err
	}

	if err := e.tables.SetEgress(want, plan.forRules()); err != nil {
		return err
	}
	if err := netns.Do(plan.host, func() error { return sysctl.Write(plan.missing) }); err != nil {
		return err
	}

	// Recorded only now, so that a crash between the writes is not mistaken for a takeover.
	if plan.guards.All6 && !plan.guards.Sentinel6 {
		plan.guards.Sentinel6 = true
		if err := e.tables.SetEgress(want, plan.forRules()); err != nil {
			return err
		}
	}

	e.settings.watch(hostNS, watchedSettings{file: plan.host, settings: plan.settings})
	return e.tables.AcceptUplinks(want.Uplinks)
}

// read returns want if its rules and settings are all in place, and otherwise a different value.
func (e egress) read(want datapath.Egress) (datapath.Egress, error) {
	var none datapath.Egress
	if want == none {
		e.settings.forget(hostNS)
		exists, err := e.tables.HasEgress()
		if exists {
			return datapath.Egress{Uplinks: "unwanted"}, ignoreUnsupported(err)
		}
		return none, ignoreUnsupported(err)
	}

	plan, err := e.plan(want)
	if err != nil {
		return none, ignoreUnsupported(err)
	}
	hasRules, err := e.tables.IsEgressCurrent(want, plan.forRules())
	if err != nil {
		return none, ignoreUnsupported(err)
	}
	if len(plan.missing) > 0 {
		return none, nil
	}

	e.settings.watch(hostNS, watchedSettings{file: plan.host, settings: plan.settings})
	if !hasRules {
		return none, nil
	}
	return want, nil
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
func (e egress) del() error {
	host, err := e.openHost()
	if err != nil {
		return err
	}
	links, err := hostLinks(host, "")
	if err != nil {
		return err
	}
	prev, err := e.tables.ForwardingGuards()
	if err != nil {
		return err
	}

	err = netns.Do(host.File, func() error { return sysctl.Write(restoreForwarding(links, prev)) })
	if err != nil {
		return err
	}
	return e.tables.DelEgress()
}

// restoreForwarding returns the settings that disable the forwarding that heddle enabled. It must run
// in the host's namespace.
func restoreForwarding(links []hostLink, prev nft.ForwardingGuards) (restore []sysctl.Setting) {
	if noForwardAll4.IsSet() {
		for _, name := range prev.Links {
			restore = append(restore, ipv4Conf(name, "forwarding", "0"))
		}
	}

	// A container engine that found forwarding enabled relies on it, and would have enabled it.
	if !prev.All6 || slices.ContainsFunc(links, hostLink.isContainerBridge6) {
		return restore
	}
	if !isTakenOver6(prev) {
		restore = append(restore, "net/ipv6/conf/all/forwarding=0")
	}
	return append(restore, restoreRA(links, prev)...)
}
