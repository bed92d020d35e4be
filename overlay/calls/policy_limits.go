package calls

import (
	"bytes"
	"encoding/json"

	"github.com/heddle-net/heddle/overlay"
)

// screenPolicy refuses a request that is far beyond a policy's limits. Decoded, it would need up to
// 30 times its size in memory. Malformed JSON passes, so that the decoder describes the error.
func screenPolicy(body []byte) error {
	// Other encoders write fields that the stored form omits.
	const maxSize = overlay.MaxPolicySize * 3 / 2
	var compact bytes.Buffer
	if json.Compact(&compact, body) == nil && compact.Len() > maxSize {
		return overlay.Errorf(overlay.Invalid,
			"policy is too large (%d bytes as JSON, at most %d); use fewer rules or selectors",
			compact.Len(), overlay.MaxPolicySize)
	}

	// Empty structs count the entries without storing them.
	var counted struct {
		Policy struct{ Allow, Tests []struct{} }
	}
	_ = json.Unmarshal(body, &counted)
	switch rules, tests := len(counted.Policy.Allow), len(counted.Policy.Tests); {
	case rules > overlay.MaxPolicyRules:
		return overlay.Errorf(overlay.Invalid,
			"too many rules (%d); use at most %d, by listing several selectors in one rule", rules, overlay.MaxPolicyRules)
	case tests > overlay.MaxPolicyTests:
		return overlay.Errorf(overlay.Invalid, "too many tests (%d); use at most %d", tests, overlay.MaxPolicyTests)
	}
	return nil
}
