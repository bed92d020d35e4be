package agent

import (
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

const maxFormerWorkloads = 1024

// formerWorkloads are the names of the workloads that were detached most recently.
type formerWorkloads []string

func (f *formerWorkloads) add(name string) {
	names := append(slices.DeleteFunc(*f, func(other string) bool { return other == name }), name)
	*f = names[max(0, len(names)-maxFormerWorkloads):]
}

// mayBeRestart reports whether a request may be for an existing workload, which must start even if the
// disk is full. A runtime does not say whether its container is new, and Docker 29 disconnects a
// container for good if its join fails.
func (st *state) mayBeRestart(r overlay.AttachRequest) bool {
	return isFromRuntime(r) || slices.Contains(st.former, r.Name)
}
