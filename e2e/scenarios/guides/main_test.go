//go:build linux

// Package guides tests the manual's commands and the shipped examples.
package guides

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
