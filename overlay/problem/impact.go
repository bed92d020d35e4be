package problem

import "strings"

// LabelOptional lists the destinations, separated by commas, whose failing connections are not reported
// for the network that has this label.
const LabelOptional = "heddle.optional"

// LabelRequired lists, in the same form, the destinations whose failing connections are an outage. The network's
// other destinations are then at most a warning.
const LabelRequired = "heddle.required"

// Impact lists the connections that fail because of a problem. It is immutable.
type Impact struct {
	Reason   string // the problem's text without the connections
	Failures []Failure
}

// Failure stands for the failing connections or lookups to one destination.
type Failure struct {
	Network     string
	Destination string   // the name that the clients ask for, or else an address
	Ports       []uint16 `json:",omitempty"` // TCP; none if the lookups fail
	Cause       Cause
	Severity    Severity  `json:",omitempty"` // of these connections alone; older nodes omit it
	Clients     []Subject // workloads, with their nodes
	// Holders are the workloads, the service and the nodes behind the destination, now or when it last worked.
	Holders []Subject `json:",omitempty"`
	// IsGone is set if the destination was a workload, and no longer has a holder.
	IsGone bool `json:",omitempty"`
}

// Cause is the kind of fault behind a Failure. New versions may add more.
type Cause string

// The causes.
const (
	CauseUnknown      Cause = "unknown"       // the destination is in the cluster, and no check shows a fault
	CauseOutside      Cause = "outside"       // the destination is outside the cluster, and no check shows a fault
	CauseNoHolder     Cause = "no-holder"     // nobody has the name or the address, or the service has no backend
	CauseHolderDown   Cause = "holder-down"   // its node is unreachable, or it is unhealthy
	CauseDenied       Cause = "denied"        // by a policy, or by a rule of the host's firewall that spares other destinations
	CauseNotListening Cause = "not-listening" // on that port and address, or the service lacks the port
	CauseLimited      Cause = "limited"       // a bandwidth limit drops packets
	CauseNoRoute      Cause = "no-route"      // on the client's host or in the client; it affects every outside destination alike
)

// ListIn returns the items of LabelOptional, LabelRequired or LabelSilence.
func ListIn(label string) []string {
	return strings.FieldsFunc(label, func(r rune) bool { return r == ',' || r == ' ' })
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
