//go:build linux

// Package containers tests Docker, Compose, Podman, CNI and rollouts.
package containers

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
