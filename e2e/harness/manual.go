//go:build linux

package harness

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

const faultsPage = "../../../docs/dev/failure-modes.md"

var updateFaultsPage = flag.Bool("faults", false, "write the measurements to "+faultsPage)

// FormatElapsed formats a measurement: an event and the time since start.
func FormatElapsed(start time.Time, what string) string {
	return fmt.Sprintf("%s after %.1f s", what, time.Since(start).Seconds())
}

// RecordMeasurement logs a measurement. With -faults, it also writes it to the test's row of
// faultsPage.
func RecordMeasurement(t *testing.T, figure string) {
	t.Helper()
	t.Log(figure)
	if !*updateFaultsPage {
		return
	}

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
	cells := strings.Split(lines[row], "|")
	cells[len(cells)-2] = " " + figure + " "
	lines[row] = strings.Join(cells, "|")
	if err := os.WriteFile(faultsPage, []byte(strings.Join(lines, "\n")), 0o644); err != nil {
		t.Error(err)
	}
}

// CodeBlocks returns a guide's code blocks in the given language.
func CodeBlocks(t *testing.T, page, language string) []string {
	text, err := os.ReadFile("../../../docs/guide/" + page)
	if err != nil {
		t.Fatal(err)
	}
	all := strings.Split(string(text), "```"+language+"\n")[1:]
	for i := range all {
		all[i], _, _ = strings.Cut(all[i], "```")
	}
	return all
}
