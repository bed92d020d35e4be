package rollout

import (
	"errors"

	"github.com/heddle-net/heddle/rollout/compose"
	"github.com/heddle-net/heddle/rollout/plan"
)

// Refusal is an error that more lines in the Compose file resolve.
type Refusal struct {
	error
	Fixes []compose.Fix
}

// LinesToAdd returns the part of a Compose file that resolves all the refusals in err.
func LinesToAdd(err error) []string { return compose.Lines(fixesIn(err)) }

func fixesIn(err error) (fixes []compose.Fix) {
	for _, refusal := range refusalsIn(err) {
		fixes = append(fixes, refusal.Fixes...)
	}
	return fixes
}

func refusalsIn(err error) (refusals []*Refusal) {
	switch e := err.(type) {
	case nil:
		return nil
	case *Refusal:
		return []*Refusal{e}
	case interface{ Unwrap() []error }:
		for _, inner := range e.Unwrap() {
			refusals = append(refusals, refusalsIn(inner)...)
		}
		return refusals
	}
	return refusalsIn(errors.Unwrap(err))
}

// asksOnlyForOrder reports whether the refusal's one edit is the order of a service.
func (r *Refusal) asksOnlyForOrder() bool {
	return len(r.Fixes) == 1 && r.Fixes[0].Value == plan.StopFirst
}
