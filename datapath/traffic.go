package datapath

// LinkTraffic holds a link's counters, as seen from its own namespace.
type LinkTraffic struct {
	ReceivedBytes, ReceivedPackets uint64
	SentBytes, SentPackets         uint64
	Dropped                        uint64 // packets, in both directions
}
