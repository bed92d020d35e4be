package hostinfo

import (
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Limitations describes the optional kernel features that are missing, each with its effect and
// remedy.
func Limitations() (all []string) {
	if !nft.HasPayloadWrites() {
		all = append(all, "the kernel does not let an unprivileged container rewrite packets, so this node cannot hold a floating IPv4 address, its virtual machines cannot use virtual IPs, and replies from published ports ignore `ip rule from` rules; if you need these, use a privileged container or a virtual machine")
	}
	if nft.LacksTimeoutPolicies() {
		all = append(all, "the kernel lacks CONFIG_NF_CONNTRACK_TIMEOUT, so a half-closed connection through a published port or egress ends after 60 idle seconds; if you need longer, raise the sysctl net.netfilter.nf_conntrack_tcp_timeout_close_wait")
	}
	if LacksEgressHook() {
		all = append(all, NoEgressHook)
	}
	if LacksIPv6() {
		all = append(all, NoIPv6)
	}
	return all
}

// NoIPv6 is the limitation that LacksIPv6 detects.
const NoIPv6 = "the kernel has no IPv6, so this node cannot have workloads, ingress ports or egress IPs in networks that are encrypted or have an IPv6 subnet; if you need these, boot without ipv6.disable=1 (the disable_ipv6 sysctls may be set instead)"

// LacksIPv6 reports whether the kernel was built or booted without IPv6.
func LacksIPv6() bool { return !rtnl.HasIPv6() }

// NoEgressHook is the limitation that LacksEgressHook detects.
const NoEgressHook = "the kernel lacks the nftables egress hook, so workloads in macvlan and ipvlan networks can spoof addresses; for untrusted workloads, use Linux 5.16 or later with CONFIG_NETFILTER_EGRESS, or a bridge or overlay network"

// LacksEgressHook reports whether the kernel refuses the source guards of macvlan and ipvlan workloads.
func LacksEgressHook() bool { return nft.LacksEgressHook() }

// CanBalanceForVMs reports whether virtual machines on this host can connect to virtual IPs.
func CanBalanceForVMs() bool { return nft.HasPayloadWrites() }
