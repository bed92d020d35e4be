package overlay

import (
	"fmt"
	"testing"
)

// A join through a relay wraps the managers' refusal in another Error, and must still wait for its predecessor.
func TestCodeSurvivesWrapping(t *testing.T) {
	const code = CodePredecessorPending
	refusal := code.Errorf(Exists, "may still be running")
	for _, err := range []error{refusal, fmt.Errorf("n1: %w", refusal), Errorf(Denied, "%s; %w", "unreachable", refusal)} {
		if !HasCode(err, code) {
			t.Errorf("%q has the code %q", err, CodeOf(err))
		}
	}
	for _, err := range []error{nil, Errorf(Exists, "%v", refusal), CodeStopping.Errorf(Denied, "%w", refusal)} {
		if HasCode(err, code) {
			t.Errorf("%q has the code %q", err, code)
		}
	}
}
