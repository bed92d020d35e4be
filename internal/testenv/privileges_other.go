//go:build !linux

package testenv

import "errors"

func lackOfRoot() error       { return errors.New("this is not Linux; run the tests in a Linux VM") }
func lackOfNamespaces() error { return lackOfRoot() }
