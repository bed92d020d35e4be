package overlay

// PolicyRequest replaces the policy of a network.
type PolicyRequest struct {
	Policy *NetworkPolicy `json:"policy"`
	// DryRun runs all checks and describes the change without making it.
	DryRun bool `json:"dryRun,omitempty"`
}

// PolicyRow is the policy of a network.
type PolicyRow struct {
	Network   string
	NetworkID NetworkID
	Policy    *NetworkPolicy // nil if the network has none
	Version   PolicyVersion  `json:",omitzero"`
}

// PolicyChange is the outcome of applying or removing a policy.
type PolicyChange struct {
	Network   string
	NetworkID NetworkID
	Changed   bool // false if the network already had this policy
	// Diff has a line for each setting, rule and test that is added ("+ ") or removed ("- ").
	Diff     []string `json:",omitempty"`
	Warnings []string `json:",omitempty"`
}

// PolicySummary describes a policy without its rules.
type PolicySummary struct {
	Mode  PolicyMode
	Rules int
}

// Summary returns the policy's summary, or the zero value if p is nil.
func (p *NetworkPolicy) Summary() PolicySummary {
	if p == nil {
		return PolicySummary{}
	}
	return PolicySummary{Mode: p.Mode, Rules: len(p.Allow)}
}
