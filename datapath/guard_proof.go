package datapath

import "slices"

// GuardProof makes a namespace's bridge drop the frames that have skipped their source guard or shaper.
type GuardProof struct {
	NS    NS
	Owner Owner

	// ShapedPorts lists the ports whose source guard has a Shaper.
	ShapedPorts List[string]
	// Prefix, if set, starts the names of the ports whose source guard has Proves set. It takes the
	// place of ShapedPorts.
	Prefix string
}

func (p GuardProof) At() LinkKey   { return LinkKey{NS: p.NS} }
func (p GuardProof) For() Owner    { return p.Owner }
func (GuardProof) Kind() TableKind { return TableKind{"source guard check", "namespace", AfterGuards} }

// stageOver makes sure that the bridge demands a mark only from guards that set it: it starts after
// a guard is written, and stops before.
func (p GuardProof) stageOver(installed Table) Stage {
	before, _ := installed.(GuardProof)
	if p.Prefix != "" {
		return AfterGuards
	}

	shaped := before.ShapedPorts.All()
	for _, port := range p.ShapedPorts.All() {
		if !slices.Contains(shaped, port) {
			return AfterGuards
		}
	}
	return BeforeLinks
}
