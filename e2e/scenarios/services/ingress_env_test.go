//go:build linux

package services

import (
	"github.com/heddle-net/heddle/e2e/harness"
	"github.com/heddle-net/heddle/e2e/lab"
)

// runInAllNetworks runs a shell command in the namespace of each of a host's networks.
func runInAllNetworks(env harness.IngressEnv, h *lab.Host, line string) {
	env.T.Helper()
	env.Sh(h, "for n in /run/netns/heddle-????????????; do nsenter --net=$n sh -ec '"+line+"' || exit; done")
}
