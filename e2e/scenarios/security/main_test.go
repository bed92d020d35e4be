//go:build linux

// Package security tests policies, the source guard, encryption and privileges.
package security

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
