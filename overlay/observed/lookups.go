package observed

import "net/netip"

// Lookups counts one workload's address queries for one name.
type Lookups struct {
	// Name is in lower case, without a final dot and without heddle's or Podman's domain. It may end in
	// another of the workload's search domains.
	Name  string
	Addrs []netip.Addr // of the recent answers
	// Answered counts the replies with an address, and Failed those with an error. An empty reply counts as neither.
	Answered, Failed int
	IsDenied         bool // a policy has refused the name
	IsUnanswered     bool // no name server has replied, or it has reported a server failure
}
