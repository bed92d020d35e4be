package datapath

import "net/netip"

// Moves maps the ends of TCP sockets to the backends that answer in place of their peers (decision 17).
type Moves map[Ends]netip.AddrPort

// StoredSocket is a TCP socket with its value in an eBPF socket storage map.
type StoredSocket struct {
	Ends           // from the local address to the peer
	Waiting bool   // its SYN is unanswered
	Value   []byte // nil if it has none
}
