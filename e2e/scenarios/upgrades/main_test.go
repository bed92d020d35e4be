//go:build linux

// Package upgrades tests mixed versions, downgrades and stored formats.
package upgrades

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
