//go:build !linux

package rejectroute

import "errors"

// Add adds routes on Linux.
func Add(_ string, routes []Route) error { return unsupported(routes) }

// Remove removes routes on Linux.
func Remove(_ string, routes []Route) error { return unsupported(routes) }

func unsupported(routes []Route) error {
	if len(routes) == 0 {
		return nil
	}
	return errors.ErrUnsupported
}
