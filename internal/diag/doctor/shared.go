//go:build linux

package doctor

// This file exports the helpers that package trace also uses.

// Enter returns the command prefix that enters the network namespace at a path, or "" for the host.
func Enter(namespace string) string { return enter(namespace) }

// Sizes returns the packet sizes with which to probe a path: the common MTUs up to mtu.
func Sizes(mtu int) []int { return sizes(mtu) }

// FirewallFix returns the command that opens a workload's own firewall to its network.
func FirewallFix(w UnresponsiveWorkload) string {
	return unresponsive(Workloads{Unresponsive: []UnresponsiveWorkload{w}})[0].Mend
}
