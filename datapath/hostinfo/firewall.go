package hostinfo

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo/ruleset"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// ForwardingProblems is FirewallProblems without ports.
func (h *Host) ForwardingProblems(egress datapath.Egress) ([]ruleset.Problem, error) {
	return h.FirewallProblems(egress, ruleset.Sources{})
}

// FirewallProblems returns the third-party chains and rules that drop traffic to the ports or, unless
// egress is zero, traffic that the host forwards for workloads. A rule that is not understood may
// drop more. To check ICMP echo requests, pass port 0 of "icmp" or "ipv6-icmp".
func (h *Host) FirewallProblems(egress datapath.Egress, from ruleset.Sources, ports ...datapath.Port) ([]ruleset.Problem, error) {
	firewall, err := h.readFirewall(datapath.NS{})
	if err != nil {
		return nil, err
	}

	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	forwarding := ruleset.Forwarding{Uplinks: egress.Uplinks, Pool4: egress.Pool4, Pool6: egress.Pool6}
	if egress.Uplinks != "" {
		outside, err := defaultLink(c)
		if err != nil {
			return nil, err
		}
		forwarding.Outside = firewallLink(outside)
	}

	var needed []ruleset.Port
	for _, p := range ports {
		port := ruleset.Port{Proto: p.Proto, Number: p.Port, At: p.At, From: from}
		if p.Link != "" {
			if link, err := c.LinkByName(p.Link); err == nil { // otherwise, it counts as unknown
				port.Link = firewallLink(link)
			}
		}
		needed = append(needed, port)
	}
	return firewall.Problems(forwarding, needed...), nil
}

// PeerProblems returns the third-party chains and rules that drop the traffic of single peers on a link.
func (h *Host) PeerProblems(linkName string, peers []ruleset.Peer) (all []ruleset.Problem, err error) {
	if len(peers) == 0 {
		return nil, nil
	}
	firewall, err := h.readFirewall(datapath.NS{}, peers...)
	if err != nil {
		return nil, err
	}
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	link, _ := c.LinkByName(linkName) // otherwise, it counts as unknown
	for _, peer := range peers {
		for i := range peer.Ports {
			peer.Ports[i].Link = firewallLink(link)
		}
		all = append(all, firewall.PeerProblems(peer)...)
	}
	return all, nil
}

// ConnectionProblems returns the third-party chains and rules that keep the host from forwarding a connection.
// The connection's links need only their names.
func (h *Host) ConnectionProblems(conn ruleset.Connection) ([]ruleset.Problem, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	for _, l := range []*ruleset.Link{&conn.Uplink, &conn.Outside} {
		link, err := c.LinkByName(l.Name)
		if err != nil {
			return nil, err
		}
		*l = firewallLink(link)
	}

	netfilter, err := h.dialNetfilter(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer netfilter.Close()
	return ruleset.ReadConnectionProblems(netfilter, nft.IsOurs, conn)
}

// UplinkProblems returns the third-party rules that drop the host's own traffic to the uplinks.
func (h *Host) UplinkProblems(egress datapath.Egress) ([]ruleset.Problem, error) {
	firewall, err := h.readFirewall(datapath.NS{})
	return firewall.UplinkProblems(ruleset.Forwarding{Uplinks: egress.Uplinks, Pool4: egress.Pool4}), err
}

// Exposures returns the published ports that third-party rules would close only on a Docker bridge.
func (h *Host) Exposures(egress datapath.Egress, ports []ruleset.PublishedPort) ([]ruleset.Exposure, error) {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return nil, err
	}
	defer c.Close()

	firewall, firewallErr := h.readFirewall(datapath.NS{})
	links, linksErr := h.Links()
	outside, err := defaultLink(c)
	forwarding := ruleset.Forwarding{Uplinks: egress.Uplinks, Pool4: egress.Pool4, Pool6: egress.Pool6, Outside: firewallLink(outside)}
	return firewall.Exposures(forwarding, links["docker0"], ports), errors.Join(firewallErr, linksErr, err)
}

// MayRedirect reports whether a namespace has third-party rules that can pass on connections to a port
// without a listener.
func (h *Host) MayRedirect(ns datapath.NS) bool {
	firewall, _ := h.readFirewall(ns) // a namespace that has gone has none
	return firewall.MayRedirect()
}

// DroppingChains returns the third-party base chains in a namespace that drop or reject any incoming
// or outgoing packets.
func (h *Host) DroppingChains(ns datapath.NS) ([]ruleset.DroppingChain, error) {
	firewall, err := h.readFirewall(ns)
	return firewall.DroppingChains(), err
}

// allowlistTable is the table of the VTEP allowlist, which exempts VXLAN from connection tracking.
const allowlistTable = "heddle"

func (h *Host) dialNetfilter(ns datapath.NS) (c *netlink.Conn, err error) {
	err = h.resolver.Visit(ns, func() (err error) {
		c, err = netlink.Dial(unix.NETLINK_NETFILTER)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("failed to connect to nftables: %w", err)
	}
	return c, nil
}

func (h *Host) readFirewall(ns datapath.NS, peers ...ruleset.Peer) (ruleset.Firewall, error) {
	c, err := h.dialNetfilter(ns)
	if err != nil {
		return ruleset.Firewall{}, err
	}
	defer c.Close()

	firewall, err := ruleset.ReadFirewall(c, nft.IsOurs, allowlistTable)
	if len(peers) > 0 {
		firewall = firewall.WithIPSets(c, peers)
	}
	return firewall, err
}

func firewallLink(l rtnl.Link) ruleset.Link {
	return ruleset.Link{Name: l.Name, Index: l.Index, IsBridge: l.Kind == "bridge"}
}

// defaultLink returns the link that the host uses for the internet, which may be a VPN tunnel, or
// the zero value if there is none. It only looks up a route.
func defaultLink(c *rtnl.Conn) (rtnl.Link, error) {
	for _, documentationAddr := range []string{"203.0.113.1", "2001:db8::1"} {
		if route, err := c.RouteTo(netip.MustParseAddr(documentationAddr)); err == nil {
			return c.LinkAt(route.Link)
		}
	}
	return rtnl.Link{}, nil
}

// LegacyTables returns the iptables-legacy tables in use, such as "ip6 filter". heddle cannot read
// their rules.
func (h *Host) LegacyTables() (tables []string, err error) {
	err = h.resolver.Do(datapath.NS{}, func() error {
		for _, family := range []string{"ip", "ip6"} {
			names, err := os.ReadFile("/proc/thread-self/net/" + family + "_tables_names")
			if err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
			for name := range strings.FieldsSeq(string(names)) {
				tables = append(tables, family+" "+name)
			}
		}
		return nil
	})
	return tables, err
}
