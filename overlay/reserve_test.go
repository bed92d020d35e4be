package overlay

import "testing"

func TestReserve(t *testing.T) {
	for v, want := range map[string]int{"0": 0, "64": 64, "1000": 1000, "": -1, "-1": -1, "1001": -1, "many": -1} {
		labels := map[string]string{LabelReserve: v}
		if err := ValidateReserve(labels); err == nil != (want >= 0) {
			t.Errorf("%q: %v", v, err)
		}
		if n := (NetworkSpec{Labels: labels}).Reserve(); want >= 0 && n != want {
			t.Errorf("label %q: Reserve() = %d", v, n)
		}
	}
	if err := ValidateReserve(nil); err != nil {
		t.Error(err)
	}
}
