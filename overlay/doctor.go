package overlay

import "github.com/heddle-net/heddle/overlay/problem"

// Diagnosis is the result of `heddle doctor` for one node.
type Diagnosis struct {
	Name     string
	Version  string
	Member   bool              // the node is in a cluster
	Drift    []DriftRow        // current differences from the desired kernel state
	Repaired map[string]uint64 // objects repaired since the daemon started, by kind
	Findings []Finding
	// ProblemList is as in [Status]. It is nil if the node's version has no such list.
	ProblemList []problem.Problem `json:",omitzero"`
	// Suspected has what is a problem only if as many nodes as its Witnesses find it.
	Suspected []problem.Problem `json:",omitempty"`
}

// DriftRow is one difference between the kernel's observed and desired state.
type DriftRow struct {
	What  string // the kind of object
	Where string // namespace and interface
	Found string // "missing", "not wanted", or the observed value
	Do    string // the corrective action
}

// Verdict is the severity of a finding.
type Verdict string

const (
	Good    Verdict = "ok"
	Warning Verdict = "warning" // degraded, or about to fail
	Problem Verdict = "problem" // something does not work
)

// Finding is the result of one diagnostic check.
type Finding struct {
	Name    string
	Verdict Verdict
	Found   string
	Mend    string `json:",omitempty"` // suggested command, and the node to run it on if not this one

	// Code and Subject are set if the node's list of problems has entries for the same cause. A zero
	// Subject stands for all entries with the code.
	Code    problem.Code    `json:",omitempty"`
	Subject problem.Subject `json:",omitzero"`
}

// Covers reports whether the finding has the same cause as p.
func (f Finding) Covers(p problem.Problem) bool {
	return f.Code == p.Code && (f.Subject == problem.Subject{} || f.Subject == p.Subject)
}

// Count returns the number of findings with verdict v.
func (d Diagnosis) Count(v Verdict) (n int) {
	for _, f := range d.Findings {
		if f.Verdict == v {
			n++
		}
	}
	return n
}
