//go:build linux

// Package membership tests joining and leaving, tokens, keys and large clusters.
package membership

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
