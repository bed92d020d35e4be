package overlay

import (
	"errors"
	"fmt"
	"testing"
)

func TestErrorCodes(t *testing.T) {
	released := map[ErrorCode]string{
		CodeUnknownRoute:       "unknown API endpoint GET /v1/workload/progress; check that the client and the daemon are the same version",
		CodeNotManager:         "this node is no manager",
		CodePredecessorPending: "ephemeral node a has this host's name or address, and may still be running (it replies)",
		CodeNodeNotActive:      "node a does not accept new endpoints (availability drain)",
		CodeStopping:           "web is stopping",
		CodeNotListening:       "web to listen on port 80/tcp at its address in network shop",
	}
	for code := range releasedTexts {
		if reworded := fmt.Errorf("n1: %w", code.Errorf(Invalid, "other words")); !HasCode(reworded, code) {
			t.Errorf("%s depends on its wording", code)
		}
		if HasCode(nil, code) || HasCode(ErrorCode("other").Errorf(Invalid, "%s", released[code]), code) {
			t.Errorf("%s matches nil, or an error with another code", code)
		}
		for other, text := range released {
			if got := HasCode(errors.New(text), code); got != (other == code) {
				t.Errorf("HasCode(%q, %s) = %v", text, code, got)
			}
		}
	}
}
