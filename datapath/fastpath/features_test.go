package fastpath

import (
	"slices"
	"testing"
)

func TestParseFeatures(t *testing.T) {
	for list, want := range map[string][]Feature{"": nil, "tcx": {TCX}, "udp-decap,shortcuts,": {UDPDecap, Shortcuts}} {
		if got, err := ParseFeatures(list); err != nil || !slices.Equal(got, want) {
			t.Errorf("ParseFeatures(%q) = %v, %v; want %v", list, got, err, want)
		}
	}
	if got, err := ParseFeatures("tcx,udp_decap"); err == nil {
		t.Errorf("a misspelled feature was accepted as %v", got)
	}
}
