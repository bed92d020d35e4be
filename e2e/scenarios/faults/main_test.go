//go:build linux

// Package faults tests crashes, restarts, full disks, lost quorum and recovery.
package faults

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
