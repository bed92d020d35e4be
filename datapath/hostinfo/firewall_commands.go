package hostinfo

import (
	"fmt"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/heddle-net/heddle/datapath"
)

// The commands that manage firewall chains. ufw and firewalld rebuild their chains at every reload,
// so only a rule added with their own command lasts.
const (
	toolUFW       = "ufw"
	toolFirewalld = "firewall-cmd"
	toolNFT       = "nft"
	toolIptables  = "iptables"
	toolIP6tables = "ip6tables"
)

// tool returns the command that manages a chain.
func (w firewall) tool(ch *nftables.Chain) string {
	has := func(name string) bool { return w.chainIn(ch.Table, name) != nil }
	switch {
	case ch.Table.Name == "firewalld" || has("INPUT_ZONES"): // its nftables or iptables backend
		return toolFirewalld
	case ch.Table.Name != "filter" || ch.Table.Family == nftables.TableFamilyINet ||
		!has("INPUT") && !has("FORWARD") && !has("OUTPUT"):
		return toolNFT
	case (has("ufw-user-input") || has("ufw6-user-input")) &&
		(ch.Hooknum != nil || strings.HasPrefix(ch.Name, toolUFW)):
		return toolUFW
	case ch.Table.Family == nftables.TableFamilyIPv6:
		return toolIP6tables
	}
	return toolIptables
}

func firewalldCommand(options string) string {
	return "firewall-cmd --permanent " + options + " && firewall-cmd --reload"
}

// allowForwardCommand returns the command that admits a flow. The new rule goes as late as
// possible, so that it overrides only the rule or policy that drops the whole flow.
func (w firewall) allowForwardCommand(d decision, f forwardedFlow) string {
	direction := "in"
	if f.inbound {
		direction = "out"
	}
	switch tool := w.tool(d.chain); tool {
	case toolUFW:
		return fmt.Sprintf("ufw route allow %s on %s+", direction, f.uplinks)
	case toolFirewalld:
		return firewalldCommand("--zone=trusted --add-interface=" + f.uplinks + "+")
	case toolNFT:
		place := "add rule " + chainName(d.chain)
		if d.rule != nil {
			place = fmt.Sprintf("insert rule %s position %d", chainName(d.chain), d.rule.Handle)
		}
		return fmt.Sprintf(`nft %s %cifname "%s*" accept`, place, direction[0], f.uplinks)
	default:
		place := "-A " + d.chain.Name
		if d.rule != nil {
			place = fmt.Sprintf("-I %s %d", d.chain.Name, d.number)
		}
		return fmt.Sprintf("%s %s -%c %s+ -j ACCEPT", tool, place, direction[0], f.uplinks)
	}
}

// allowPortCommand returns the command that opens a port in a base chain.
func (w firewall) allowPortCommand(ch *nftables.Chain, p datapath.Port) string {
	switch tool := w.tool(ch); {
	case tool == toolUFW && p.Port == 0: // ufw has no command for ICMP
		file := "before.rules"
		if ch.Table.Family == nftables.TableFamilyIPv6 {
			file = "before6.rules"
		}
		return "editor /etc/ufw/" + file + " && ufw reload   # accept echo-request"
	case tool == toolUFW && directionOf(ch) == outgoing:
		return fmt.Sprintf("ufw allow out %d/%s", p.Port, p.Proto)
	case tool == toolUFW:
		return fmt.Sprintf("ufw allow %d/%s", p.Port, p.Proto)
	case tool == toolFirewalld && p.Port == 0:
		return firewalldCommand(w.zoneOption(ch.Table, p) + "--add-protocol=" + p.Proto)
	case tool == toolFirewalld:
		return firewalldCommand(fmt.Sprintf("%s--add-port=%d/%s", w.zoneOption(ch.Table, p), p.Port, p.Proto))
	case tool == toolNFT && p.Port == 0:
		return fmt.Sprintf("nft insert rule %s meta l4proto %s accept", chainName(ch), p.Proto)
	case tool == toolNFT:
		return fmt.Sprintf("nft insert rule %s %s dport %d accept", chainName(ch), p.Proto, p.Port)
	case p.Port == 0:
		return fmt.Sprintf("%s -I %s -p %s -j ACCEPT", tool, ch.Name, p.Proto)
	default:
		return fmt.Sprintf("%s -I %s -p %s --dport %d -j ACCEPT", tool, ch.Name, p.Proto, p.Port)
	}
}

// unblockPortCommand returns the command that stops a rule, which is in the chain in and reached
// from base, from dropping a port.
func (w firewall) unblockPortCommand(base, in *nftables.Chain, r *nftables.Rule, p datapath.Port) string {
	switch tool := w.tool(in); {
	case tool == toolUFW && strings.Contains(in.Name, "-user-"):
		return "ufw status numbered   # then: ufw delete NUMBER"
	case tool == toolFirewalld && strings.HasSuffix(in.Name, "_deny"):
		return "firewall-cmd " + w.zoneOption(in.Table, p) + "--list-all   # then remove the rule with --permanent"
	case tool == toolFirewalld, tool == toolUFW && in != base:
		return w.allowPortCommand(base, p)
	}
	return fmt.Sprintf("nft delete rule %s handle %d", chainName(in), r.Handle)
}

// zoneOption returns the option that selects the firewalld zone of a port's link. If the zone is
// unknown it returns "", which selects the default zone.
func (w firewall) zoneOption(t *nftables.Table, p datapath.Port) string {
	for _, name := range []string{"filter_INPUT_ZONES", "filter_INPUT_POLICIES", "INPUT_ZONES", "INPUT_POLICIES"} {
		ch := w.chainIn(t, name)
		if ch == nil {
			continue
		}
		rules, _ := w.c.GetRules(t, ch)
		for _, r := range rules {
			v, ok := lastExpr(r).(*expr.Verdict)
			if !ok || w.matchesRule(r, p) != yes {
				continue
			}
			if _, zone, ok := strings.Cut(v.Chain, "IN_"); ok && !strings.HasPrefix(zone, "policy_") {
				return "--zone=" + zone + " "
			}
		}
	}
	return ""
}
