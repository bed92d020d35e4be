//go:build linux

package doctor

// What package trace reads and says in the same way.

// Enter begins a command line in the namespace at a path; that of the host needs none.
func Enter(namespace string) string { return enter(namespace) }

// Sizes are packet sizes that are met with, up to an MTU.
func Sizes(mtu int) []int { return sizes(mtu) }

// MendFirewall is what opens a workload's own firewall to its network.
func MendFirewall(w UnresponsiveWorkload) string {
	return unresponsive(Workloads{Unresponsive: []UnresponsiveWorkload{w}})[0].Mend
}

// Cut takes a line apart that says what to type.
func Cut(line string) (found, mend string) { return cut(line) }
