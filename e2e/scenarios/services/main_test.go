//go:build linux

// Package services tests DNS, virtual IPs, health, ingress and failover.
package services

import (
	"testing"

	"github.com/heddle-net/heddle/e2e/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
