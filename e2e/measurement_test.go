//go:build linux

package e2e

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

const faultsPage = "../docs/dev/failure-modes.md"

var updateFaultsPage = flag.Bool("faults", false, "write the measurements to "+faultsPage)

// formatElapsed formats a measurement: an event and the time since start.
func formatElapsed(start time.Time, what string) string {
	return fmt.Sprintf("%s after %.1f s", what, time.Since(start).Seconds())
}

// recordMeasurement logs a measurement and checks that faultsPage has a row for the test. With
// -faults, it writes the measurement to that row.
func recordMeasurement(t *testing.T, figure string) {
	t.Helper()
	t.Log(figure)
	page, err := os.ReadFile(faultsPage)
	if err != nil {
		t.Fatal(err)
	}
	lines, row := strings.Split(string(page), "\n"), -1
	for i, line := range lines {
		if row < 0 && strings.HasPrefix(line, "|") && strings.Contains(line, " "+t.Name()) {
			row = i
		}
	}
	if row < 0 {
		t.Errorf("%s has no line for %s", faultsPage, t.Name())
		return
	}
	if !*updateFaultsPage {
		return
	}
	cells := strings.Split(lines[row], "|")
	cells[len(cells)-2] = " " + figure + " "
	lines[row] = strings.Join(cells, "|")
	if err := os.WriteFile(faultsPage, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
		t.Error(err)
	}
}
