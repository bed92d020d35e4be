package rollout

import (
	"errors"

	"github.com/heddle-net/heddle/rollout/compose"
)

// Refusal is an error that more lines in the Compose file resolve.
type Refusal struct {
	error
	Fixes []compose.Fix
}

// LinesToAdd returns the part of a Compose file that resolves all the refusals in err.
func LinesToAdd(err error) []string { return compose.Lines(fixesIn(err)) }

func fixesIn(err error) (fixes []compose.Fix) {
	switch e := err.(type) {
	case nil:
		return nil
	case *Refusal:
		return e.Fixes
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			fixes = append(fixes, fixesIn(inner)...)
		}
		return fixes
	}
	return fixesIn(errors.Unwrap(err))
}
