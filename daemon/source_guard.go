//go:build linux

package daemon

import (
	"fmt"
	"slices"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/calls/rows"
)

// unguardedWarnings returns a warning if the kernel cannot stop some of the endpoints from spoofing.
func unguardedWarnings(endpoints ...overlay.Endpoint) []string {
	affected := slices.DeleteFunc(slices.Clone(endpoints), func(e overlay.Endpoint) bool {
		return e.Host || (e.Driver != overlay.DriverMacvlan && e.Driver != overlay.DriverIPvlan)
	})
	if len(affected) == 0 || !hostinfo.LacksEgressHook() {
		return nil
	}
	return []string{fmt.Sprintf("no source guard for %s: %s", workloadNames(affected), hostinfo.NoEgressHook)}
}

// correctGuardNote replaces a network's note about anti-spoofing if it is not true on this host.
func correctGuardNote(row *overlay.NetworkRow) {
	if (overlay.NetworkSpec{Driver: row.Driver}).IsOnHostSegment() && hostinfo.LacksEgressHook() {
		row.Notes = slices.DeleteFunc(slices.Clone(row.Notes), func(note string) bool { return note == rows.GuardNote })
		row.Notes = append(row.Notes, "on this host, "+hostinfo.NoEgressHook)
	}
}
