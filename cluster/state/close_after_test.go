package state

import (
	"errors"
	"testing"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

func TestCloseAfterNeedsItsLevel(t *testing.T) {
	create, turnOff := service("web"), UpdateService{ID: servID("web")}
	create.Spec.Policy.CloseAfter = time.Minute
	turnOff.Update.Policy.CloseAfter = new(time.Duration)

	for _, c := range []Command{create, turnOff} {
		_, err := Encode(overlay.CloseAfterLevel-1, "", c)
		if _, tooNew := errors.AsType[*TooNew](err); !tooNew {
			t.Errorf("older managers would receive %T: %v", c, err)
		}
	}
}
