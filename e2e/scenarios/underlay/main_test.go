//go:build linux

// Package underlay tests NAT, relays, MTUs, host addresses and host firewalls.
package underlay

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
