package datapath

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
)

// Callers are the other nodes that bring connections of clients into a network's namespace with the
// clients' own addresses. What answers one has the mark of its caller while it is routed.
type Callers struct {
	Device string       // by which this node brings them its own clients
	Self   []netip.Addr // this node's transit addresses
	// Local are sources that mean nothing on another node, so that they are never kept
	Local []netip.Prefix
	Nodes []Caller
}

// Caller is one such node.
type Caller struct {
	MAC     MAC          // that its frames come from
	Mark    uint16       // not 0
	Transit []netip.Addr // what comes from these finds its way back by itself
}

// digest names all that the rules for callers depend on; "" is that of none.
func (c Callers) digest() string {
	if len(c.Nodes) == 0 {
		return ""
	}
	sum := sha256.Sum256(fmt.Append(nil, c))
	return fmt.Sprintf("%x", sum[:8])
}
