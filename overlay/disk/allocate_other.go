//go:build !linux

package disk

import "errors"

// Allocate needs Linux.
func Allocate(string, int64, int64) error { return errors.ErrUnsupported }
