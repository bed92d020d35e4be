package metrics

var knownDestinations = gauge("known_destinations",
	"Number of pairs of a client and a destination that this node remembers to have worked. If one keeps failing, that is an outage.")
