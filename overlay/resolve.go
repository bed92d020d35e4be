package overlay

import "net/netip"

// ResolveRequest resolves a DNS name in a network, on behalf of the host.
type ResolveRequest struct {
	Name    string `json:"name"`    // as a workload in the network would query it
	Network string `json:"network"` // name, ID or ID prefix
}

// ResolveReply has at least one address. The addresses are sorted.
type ResolveReply struct {
	Addrs []netip.Addr `json:"addrs"`
}

// Validate runs the checks that do not depend on the network.
func (r ResolveRequest) Validate() error {
	switch {
	case r.Name == "" || len(r.Name) > maxDNSName+1: // RFC 1035, section 2.3.4, plus a trailing dot
		return Errorf(Invalid, "invalid DNS name %.40q: use 1 to 253 characters", r.Name)
	case r.Network == "":
		return Errorf(Invalid, "no network specified for resolving %q; add --network NETWORK", r.Name)
	}
	return nil
}
