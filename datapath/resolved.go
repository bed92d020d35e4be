package datapath

import (
	"net/netip"
	"time"
)

// ResolvedKey identifies an element of the set PolicyResolved4 or PolicyResolved6.
type ResolvedKey struct {
	Client MAC
	Addr   netip.Addr
	Name   uint32 // see NameID
}

// ResolvedChange adds, renews or deletes an address that a workload has resolved.
type ResolvedChange struct {
	ResolvedKey
	Timeout time.Duration // 0 deletes the element
	// Renew restarts the timeout of an existing element, which costs more than adding one.
	Renew bool
}
