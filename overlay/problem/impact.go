package problem

// LabelOptional lists the destinations, separated by commas, whose failing connections are not reported
// for the network that has this label.
const LabelOptional = "heddle.optional"

// Impact lists the connections that fail because of a problem. It is immutable.
type Impact struct {
	Failures []Failure
}

// Failure stands for the failing connections or lookups to one destination.
type Failure struct {
	Network     string
	Destination string    // the name that the clients ask for, or else an address
	Clients     []Subject // workloads, with their nodes
	// Holders are the workloads, the service and the nodes behind the destination, now or when it last worked.
	Holders []Subject `json:",omitempty"`
	// IsGone is set if the destination was a workload, and no longer has a holder.
	IsGone bool `json:",omitempty"`
}

// Destination returns the subject for a name or an address that the workloads of a network connect to.
func Destination(network, name string) Subject {
	return Subject{Kind: KindDestination, Name: name, Network: network}
}

// Failures returns the connections that fail because of p.
func (p Problem) Failures() []Failure {
	if p.Impact == nil {
		return nil
	}
	return p.Impact.Failures
}
