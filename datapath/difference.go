package datapath

// Difference is a human-readable description of one kernel object that is not in its desired state.
type Difference struct {
	Kind  string // the kind of object, as in Drift
	Where string // its namespace and link
	Found string // "missing", "not wanted", or the observed state
	Do    string // the operation that corrects it
	Owner Owner
}

// Differences explains the operations that Diff returned. It omits objects on a missing link or in
// a missing namespace, and objects that are rewritten only as a side effect of another change.
func Differences(have *State, ops []Op) (out []Difference) {
	missing, setFDB := map[LinkKey]bool{}, map[FDBKey]bool{}
	for _, op := range ops {
		switch op := op.(type) {
		case AddLink:
			missing[op.Key()], missing[op.Peer.Key()] = true, true
		case SetNamespace:
			_, exists := have.Namespaces[op.Name]
			missing[op.At()] = !exists
		case SetFDB:
			setFDB[op.Key()] = true
		}
	}

	for _, op := range ops {
		// Skip what another difference already implies.
		at := op.At()
		switch op := op.(type) {
		case SetNamespace:
		case AddLink:
			if missing[LinkKey{NS: at.NS}] {
				continue
			}
		case DelFDB:
			if setFDB[op.Key()] {
				continue
			}
		default:
			if at != (LinkKey{}) && missing[at] {
				continue
			}
		}

		found := op.describeObserved(have)
		if found == "" {
			continue
		}

		where := at.NS.String()
		if at.Name != "" {
			where += "/" + at.Name
		}
		out = append(out, Difference{
			Kind: op.object(), Where: where, Found: found, Do: op.String(), Owner: op.For(),
		})
	}
	return out
}

const notWanted = "not wanted"

// describeRow describes the observed state of a row that is about to be set. It returns "" if the
// row is correct and is only rewritten because its link is recreated.
func describeRow(exists, correct bool, text string) string {
	switch {
	case !exists:
		return "missing"
	case correct:
		return ""
	}
	return text
}
