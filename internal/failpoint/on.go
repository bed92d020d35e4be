//go:build failpoint

package failpoint

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Enabled says whether this build has failpoints.
const Enabled = true

// At is a step at which a test may stop this process. An error is what the step fails with.
func At(name string) error {
	dir := os.Getenv("HEDDLE_FAILPOINTS")
	if dir == "" {
		return nil
	}
	point := filepath.Join(dir, strings.ReplaceAll(name, "/", "+"))
	reached := point + ".reached"
	if os.Rename(point, reached) != nil {
		return nil // it is not set, or somebody else was here first
	}
	do, err := os.ReadFile(reached)
	if err != nil {
		return err
	}
	switch what := strings.TrimSpace(string(do)); what {
	case "end":
		os.Exit(137) // as after SIGKILL: nothing more is written, and no deferred call runs
	case "fail":
		return fmt.Errorf("failpoint %s", name)
	case "hang":
		for err == nil {
			time.Sleep(10 * time.Millisecond)
			_, err = os.Stat(reached)
		}
	default:
		panic(fmt.Sprintf("failpoint %s: %q is none of end, fail and hang", name, what))
	}
	return nil
}
