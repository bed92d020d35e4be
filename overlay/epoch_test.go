package overlay

import "testing"

func TestEpochs(t *testing.T) {
	for _, tc := range []struct{ revision, epoch uint64 }{
		{0, 1}, {1, 1}, {1<<32 - 1, 1}, {1 << 32, 2}, {1<<32 + 5, 2}, {1 << 33, 3},
	} {
		if got := EpochOf(tc.revision); got != tc.epoch {
			t.Errorf("EpochOf(%d) = %d, want %d", tc.revision, got, tc.epoch)
		}
		if next := NextEpoch(tc.revision); next <= tc.revision || EpochOf(next) != tc.epoch+1 || EpochOf(next-1) != tc.epoch {
			t.Errorf("NextEpoch(%d) = %d", tc.revision, next)
		}
	}
}
