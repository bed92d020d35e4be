// Package problem defines what a node reports about anything that needs an operator's attention, and
// the codes of those problems. `heddle status`, `heddle doctor`, the dashboard and the metrics all show
// the same list.
package problem

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/shell"
)

// Severity says how urgent a problem is.
type Severity string

// The severities, the worst first.
const (
	Outage  Severity = "outage"  // requests fail
	Warning Severity = "warning" // something is degraded, or about to fail
	Advice  Severity = "advice"  // it may be intended
)

// Problem is one entry of a node's list. Programs should match its Code, because its wording may change.
type Problem struct {
	Code     Code
	Severity Severity
	Subject  Subject `json:",omitzero"` // zero for the reporting node
	Text     string
	Remedy   string    // commands and rules are in backquotes
	Since    time.Time `json:",omitzero"` // when it began, or else when the daemon first found it

	Port   string `json:",omitempty"` // the port concerned, as in "80/tcp"
	Sender Sender `json:",omitzero"`  // set for PortBlocked
	// Retried is set for StartFailed if heddle itself has tried to start the container.
	Retried bool `json:",omitempty"`
	// ReplicaOf is the service or the Compose service of a workload, as in "shop/web".
	ReplicaOf string `json:",omitempty"`
	// Impact is set for ConnectionsFailing, and for a problem that is the cause of failing connections.
	Impact *Impact `json:",omitempty"`
	// Witnesses is the number of nodes that must all find the problem, if one alone cannot tell.
	Witnesses int `json:",omitempty"`

	line string // see KeepLine
}

// Subject is the object that has a problem.
type Subject struct {
	Kind    SubjectKind
	Name    string
	Network string `json:",omitempty"` // of a service or a destination
	Node    string `json:",omitempty"` // of a workload
}

// SubjectKind is the type of a Subject.
type SubjectKind string

// The kinds of subjects.
const (
	KindNode     SubjectKind = "node"
	KindNetwork  SubjectKind = "network"
	KindService  SubjectKind = "service"
	KindWorkload SubjectKind = "workload"
	// KindDestination is a name or an address that workloads connect to.
	KindDestination SubjectKind = "destination"
)

// Node returns the subject for a node.
func Node(name string) Subject { return Subject{Kind: KindNode, Name: name} }

// Network returns the subject for a network.
func Network(name string) Subject { return Subject{Kind: KindNetwork, Name: name} }

// Service returns the subject for a service.
func Service(network, name string) Subject {
	return Subject{Kind: KindService, Name: name, Network: network}
}

// Workload returns the subject for a workload. Unless its Node is set, it is on the reporting node.
func Workload(name string) Subject { return Subject{Kind: KindWorkload, Name: name} }

// WorkloadOn returns the subject for a workload on a node.
func WorkloadOn(name, node string) Subject {
	return Subject{Kind: KindWorkload, Name: name, Node: node}
}

// Sender is a node whose packets do not reach another.
type Sender struct {
	Node string
	Addr netip.Addr
}

// NodeReport is one node's list.
type NodeReport struct {
	Node     string
	Problems []Problem
}

// New returns a problem with a formatted text. The daemon gives it the severity and the remedy of its
// code, unless it has its own.
func New(code Code, subject Subject, format string, args ...any) Problem {
	return Problem{Code: code, Subject: subject, Text: fmt.Sprintf(format, args...)}
}

// Fix returns p with a formatted remedy. It quotes the arguments in backquoted commands, as shell.Sprintf does.
func (p Problem) Fix(format string, args ...any) Problem {
	p.Remedy = shell.Sprintf(format, args...)
	return p
}

// As returns p with a severity.
func (p Problem) As(s Severity) Problem {
	p.Severity = s
	return p
}

// FromMessages returns a problem for each error or warning of the usual form "FAILURE; REMEDY". It
// ignores empty ones.
func FromMessages(code Code, subject Subject, messages ...string) (all []Problem) {
	for _, message := range messages {
		if message == "" {
			continue
		}
		text, remedy, _ := strings.Cut(message, "; ")
		oneLine := strings.NewReplacer("\n", "; ").Replace
		all = append(all, Problem{Code: code, Subject: subject, Text: oneLine(text), Remedy: oneLine(remedy)})
	}
	return all
}

// String returns the text and the remedy on one line.
func (p Problem) String() string {
	if p.Remedy == "" {
		return p.Text
	}
	return p.Text + "; " + p.Remedy
}

// KeepLine returns p with its present wording as its Line, so that its text and remedy can be improved.
func (p Problem) KeepLine() Problem {
	p.line = p.String()
	return p
}

// Line returns p as the JSON field Problems of `heddle status` has it. Scripts match those lines.
func (p Problem) Line() string { return cmp.Or(p.line, p.String()) }
