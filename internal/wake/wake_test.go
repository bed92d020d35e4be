package wake_test

import (
	"testing"

	"github.com/heddle-net/heddle/internal/wake"
)

func TestSignalCoalesces(t *testing.T) {
	s := wake.New()
	for range 2 {
		for range 3 {
			s.Send()
		}
		<-s
		select {
		case <-s:
			t.Error("three sends caused more than one wake-up")
		default:
		}
	}
}
