//go:build linux

// Package networks tests networks, drivers, attaching workloads, egress and apply.
package networks

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
