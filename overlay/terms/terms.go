// Package terms translates values of the API into the standard terms that people read.
//
// Some released JSON values use words of heddle's own, such as "allow-set". Scripts and older nodes
// depend on them, so they cannot change. Whatever prints such a value as text looks it up here, and
// docs/openapi.json explains the values from the same tables.
package terms

import (
	"strings"

	"github.com/heddle-net/heddle/overlay/event"
)

// Table maps the values of one API field to their standard terms. It omits values that are standard
// already.
type Table map[string]string

var (
	// PeerState is the state of a node according to gossip.
	PeerState = Table{"dead": "down"}

	// BackendState is the reason why a service's backend is inactive.
	BackendState = Table{"suspended": "unreachable"}

	// FastPath is what the fast path bypasses.
	FastPath = Table{
		"first stage":  "bridge bypass",
		"second stage": "host-stack bypass",
	}

	// Check is the name of a check of `heddle doctor`.
	Check = Table{
		"floating address":  "floating IP",
		"name servers":      "upstream resolvers",
		"neighbours IPv4":   "IPv4 neighbors",
		"neighbours IPv6":   "IPv6 neighbors",
		"other programs":    "other processes",
		"segments":          "parent interfaces",
		"service addresses": "virtual IPs",
	}

	// Stage is the name of a stage of `heddle trace`.
	Stage = Table{
		"allow-set":        "VTEP allowlist",
		"forwarding entry": "FDB entry",
		"neighbour":        "neighbor entry",
		"own firewall":     "workload's firewall",
		"record":           "endpoint record",
		"segment":          "parent interface",
		"service address":  "virtual IP",
		"way back":         "return path",
	}

	// Observed is the observed state of a kernel object.
	Observed = Table{
		"as wanted":  "as desired",
		"not wanted": "unexpected",
	}

	// KernelObject is a kind of kernel object.
	KernelObject = Table{
		"entrance": "published ports",
		"filter":   "VTEP allowlist",
		"lock":     "source guard",
	}

	// Counter is the name of a counter in `heddle status`.
	Counter = Table{
		"acknowledgements refused: of nothing that this node has sent to theirs": "acknowledgments refused: unsolicited",

		"frames dropped: VXLAN from a program of this host": "frames dropped: VXLAN from a local process",
		"frames dropped: forged by":                         "frames dropped: spoofed by",
		"packets dropped: inbox full":                       "packets dropped: receive queue full",
		"records refused: network not followed":             "records refused: network not on this node",
	}

	// EventAction is what happened in an event. No two kinds of event share one of these actions.
	EventAction = Table{
		"back":     "restored",
		"dead":     "down",
		"in":       "activated",
		"out":      "deactivated",
		"returned": "up",
		"taken":    "acquired",
	}

	// EventAttribute is the key of an event's attribute.
	EventAttribute = Table{
		"silent": "unreachable",
		"what":   "objects",
	}
)

// Text returns value in standard terms. Details that follow the term are kept, as in
// "first stage: the network is encrypted".
func (t Table) Text(value string) string {
	for old, standard := range t {
		details, ok := strings.CutPrefix(value, old)
		if ok && (details == "" || strings.ContainsAny(details[:1], ":; ")) {
			return standard + details
		}
	}
	return value
}

// Found returns the text of a doctor's finding or of a trace's stage in standard terms.
func Found(text string) string { return Observed.Text(FastPath.Text(text)) }

// CounterName returns the name of a counter in standard terms.
func CounterName(name string) string {
	const repaired = "drift repaired: "
	if kind, ok := strings.CutPrefix(name, repaired); ok {
		return repaired + KernelObject.Text(kind)
	}
	return Counter.Text(name)
}

// Event returns a copy of e whose action and attributes are in standard terms.
func Event(e event.Event) event.Event {
	attributes := make(map[string]string, len(e.Attributes))
	for key, value := range e.Attributes {
		switch {
		case e.Kind == event.Backend && key == "reason":
			value = BackendState.Text(value)
		case e.Kind == event.Kernel && key == "what":
			value = kernelObjects(value)
		}
		attributes[EventAttribute.Text(key)] = value
	}

	e.Action = EventAction.Text(e.Action)
	e.Attributes = attributes
	return e
}

// kernelObjects translates a comma-separated list of kinds of kernel objects.
func kernelObjects(list string) string {
	kinds := strings.Split(list, ", ")
	for i, kind := range kinds {
		kinds[i] = KernelObject.Text(kind)
	}
	return strings.Join(kinds, ", ")
}
