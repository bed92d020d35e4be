//go:build linux

// Package guides tests the manual's commands and the shipped examples.
package guides

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/vm"
)

func TestMain(m *testing.M) {
	vm.Main()
	harness.Main(m)
}
