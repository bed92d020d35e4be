package admission

import "github.com/heddle-net/heddle/overlay"

// checkIPv6 rejects a network that needs IPv6 if the kernel has none.
func checkIPv6(a Attach) error {
	switch n := a.Network; {
	case a.NoIPv6 && n.Encrypted:
		return overlay.Errorf(overlay.Unsupported,
			"network %s is encrypted, which uses IPv6 inside WireGuard, but the kernel of node %s has no IPv6; boot it without ipv6.disable=1 (the disable_ipv6 sysctls may be set instead), or use another node",
			n.Name, a.NodeName)
	case a.NoIPv6 && n.IPv6:
		return overlay.Errorf(overlay.Unsupported,
			"network %s has an IPv6 subnet, but the kernel of node %s has no IPv6; boot it without ipv6.disable=1, or use a network without IPv6",
			n.Name, a.NodeName)
	}
	return nil
}
