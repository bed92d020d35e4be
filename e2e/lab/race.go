//go:build linux

package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// raceLog is the prefix of the race detector's reports in a host's directory. Tests kill daemons,
// so the detector's exit code cannot be relied on.
const raceLog = "race"

// dataRaces returns the race detector's reports from all hosts as an error.
func (l *Lab) dataRaces() error {
	files, err := filepath.Glob(filepath.Join(l.dir, "*", raceLog+".*"))
	for _, file := range files {
		report, readErr := os.ReadFile(file)
		err = errors.Join(err, readErr, fmt.Errorf("data race on %s:\n%s", filepath.Base(filepath.Dir(file)), report))
	}
	return err
}
