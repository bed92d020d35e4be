package rollout

import (
	"errors"
	"maps"
	"slices"
)

// Refusal is an error that one more line in the Compose file resolves.
type Refusal struct {
	error
	Service, Line string
}

// LinesToAdd returns the part of a Compose file that resolves all the refusals in err.
func LinesToAdd(err error) []string {
	byService := map[string][]string{}
	for queue := []error{err}; len(queue) > 0; queue = queue[1:] {
		if joined, ok := queue[0].(interface{ Unwrap() []error }); ok {
			queue = append(queue, joined.Unwrap()...)
		} else if r, ok := errors.AsType[*Refusal](queue[0]); ok && !slices.Contains(byService[r.Service], r.Line) {
			byService[r.Service] = append(byService[r.Service], r.Line)
		}
	}
	if len(byService) == 0 {
		return nil
	}

	lines := []string{"services:"}
	for _, name := range slices.Sorted(maps.Keys(byService)) {
		lines = append(lines, "  "+name+":")
		for _, line := range byService[name] {
			lines = append(lines, "    "+line)
		}
	}
	return lines
}
