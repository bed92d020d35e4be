package main

import (
	"strings"
	"testing"

	"github.com/heddle-net/heddle/overlay"
)

func TestLeaveWaitsOnlyForAnElectionThatCanSucceed(t *testing.T) {
	for managers, want := range map[string]bool{
		"":                                  false,
		"Leader Unreachable Unreachable":    true,
		"Reachable Reachable Unreachable":   true,
		"Reachable Unreachable":             false,
		"Reachable Unreachable Unreachable": false,
	} {
		nodes := []overlay.NodeRow{{Role: overlay.Worker}}
		for status := range strings.FieldsSeq(managers) {
			nodes = append(nodes, overlay.NodeRow{Role: overlay.Manager, ManagerStatus: status})
		}
		if got := expectsLeader(nodes); got != want {
			t.Errorf("managers %q: expects a leader: %v, want %v", managers, got, want)
		}
	}
}
