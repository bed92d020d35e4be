//go:build linux

// Package diagnostics tests doctor, trace, logs, metrics and the dashboard.
package diagnostics

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
